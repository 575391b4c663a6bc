//! Compiles numeric expressions to machine code with Cranelift. Internal to `tiderace-engine`; it knows no SQL.
//!
//! ```text
//! Expr ─ Program::compile ─▶ one loop over all rows ─ Program::run ─▶ columns, or nothing: the caller uses its kernels
//! ```
//!
//! Compiled code never reports an error. It declines a batch that it cannot compute exactly, such as one with an overflow.
//! [`Adaptive`] decides when to compile, and whether the code is worth running. See `docs/design/expressions.md`.
#![doc(hidden)]

mod adaptive;
mod background;
mod code;
mod columns;
mod emit;
mod expr;
mod function;
mod lanes;
mod program;
mod trial;

pub use adaptive::{Adaptive, Computation};
pub use expr::{Binary, Comparison, Expr, Kind, Unary};
pub use program::{CompileError, Program};

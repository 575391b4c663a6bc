//! User functions in WebAssembly. Use this crate through `tiderace-engine`, with `CREATE FUNCTION … LANGUAGE wasm`.
//!
//! ```text
//! file ─▶ Module ─▶ Function::call:  batch ─ arguments ─▶ an instance's memory ─ results ─▶ validated column
//! ```
//! `docs/reference/user-functions.md` specifies what a module exports, and the layout of columns.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod arguments;
mod error;
mod function;
mod instance;
mod layout;
mod module;
mod results;

pub use self::{
    error::Error,
    function::Function,
    instance::Limits,
    layout::{Returns, is_supported},
    module::Module,
};

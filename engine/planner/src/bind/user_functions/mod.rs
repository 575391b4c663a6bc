//! The functions that a script defines. `docs/design/expressions.md` has the reasons.
//!
//! ```text
//! CREATE FUNCTION ─ define ─▶ Declared: parameters, and a body over them; for a module or Rust, a call of that code
//! FROM f(x) ─ syntax ─▶ UNNEST(f(x))          f(x) ─ inline ─▶ the body, or a call of the compiled body
//! ```

pub(crate) mod declared;
pub(crate) mod define;
mod external;
pub(crate) mod inline;
pub(crate) mod registry;
pub(crate) mod syntax;

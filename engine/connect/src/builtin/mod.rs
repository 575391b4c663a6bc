//! The connectors that need no external client.

#[doc(hidden)]
pub mod blackhole;
mod blocks;
#[doc(hidden)]
pub mod datagen;
#[doc(hidden)]
pub mod filesystem;
#[doc(hidden)]
pub mod memory;
#[doc(hidden)]
pub mod nexmark;
#[doc(hidden)]
pub mod print;
#[doc(hidden)]
pub mod random;
mod row_digest;
#[doc(hidden)]
pub mod values;

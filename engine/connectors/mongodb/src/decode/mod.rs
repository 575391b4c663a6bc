//! Turns BSON documents into rows.

mod id;
mod layout;
mod rows;
mod text;
mod values;

pub use id::IdTypes;
pub use layout::{Layout, METADATA};
pub use rows::Rows;

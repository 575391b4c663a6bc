//! The formats alone, with a mock registry; and by SQL, with a real broker and a real registry.
#![allow(clippy::unwrap_used)]

mod cases;
mod describe;
mod records;
mod registry;
mod topics;

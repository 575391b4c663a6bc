//! The formats alone, with a registry that the test plays; and by SQL, with a real broker and a real registry.
#![allow(clippy::unwrap_used)]

mod cases;
mod records;
mod topics;

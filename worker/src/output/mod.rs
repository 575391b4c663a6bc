//! What commands print: errors, progress, tables and pictures.

pub(crate) mod console;
pub(crate) mod dropped_rows;
pub(crate) mod events;
mod excerpt;
pub(crate) mod layout;
pub(crate) mod plan_picture;
pub mod progress;
pub mod report;
pub mod result_table;
pub mod summary;
pub mod text_table;

//! Reference documentation, generated from the tables that the code itself uses.

pub mod book;
pub mod error_pages;
pub mod listing;

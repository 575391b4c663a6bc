//! `CREATE DATABASE target AS DATABASE source`. See `docs/design/databases.md`.

pub(crate) mod statement;
pub(crate) mod tables;

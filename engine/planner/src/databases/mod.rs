//! `CREATE DATABASE target AS DATABASE source`. See `docs/design/databases.md`.

mod exclusions;
mod omissions;
pub(crate) mod statement;
pub(crate) mod tables;

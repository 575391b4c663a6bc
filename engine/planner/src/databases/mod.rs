//! `CREATE DATABASE target AS DATABASE source`. See `docs/design/databases.md`.

pub(crate) mod changes;
mod exclusions;
mod omissions;
mod selection;
pub(crate) mod statement;
pub(crate) mod tables;

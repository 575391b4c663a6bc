//! The connector `jdbc` with a MySQL URL: Flink's DDL, without Java.

pub mod url;

//! Equi-joins, window joins, subqueries and set operations. `tests/slt/join.slt` compares them with DataFusion.

mod delta;
mod generated;
mod key_records;
mod model;
mod order;
pub mod steps;

//! Equi-joins, window joins, subqueries and set operations. `tests/slt/join.slt` compares them with DataFusion.

mod delta;
mod generated;
mod model;
mod order;
pub mod steps;

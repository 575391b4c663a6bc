//! The types and values of expressions, in jobs and in queries.

mod aggregates;
mod clocks;
mod constant_arguments;
mod corrections;
mod flink_functions;
mod flink_notes;
mod functions;
mod kernels;
mod literals;
mod numbers;
mod postgresql;
mod rows_given;

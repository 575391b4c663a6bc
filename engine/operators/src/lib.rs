//! The operators of a dataflow, and their state.

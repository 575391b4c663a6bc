//! Runs a dataflow on pinned cores: exchange, epochs, checkpoints.

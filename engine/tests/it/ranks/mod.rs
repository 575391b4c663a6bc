//! Top-N, deduplication, OVER, sessions and temporal filters. Single queries against the batch are in `tests/slt/ranks.slt`.

mod generated;
mod in_time;
mod large;
mod nexmark;
mod ordered;
mod plans;

//! Stage 4: rewrites of logical plans. [`passes`] lists them in their order.

pub(crate) mod aggregate_calls;
pub(crate) mod budget;
pub(crate) mod checked_expressions;
pub(crate) mod distinct_on;
pub(crate) mod event_order;
pub(crate) mod filters;
pub(crate) mod join_condition;
pub(crate) mod moved_conditions;
pub(crate) mod partial_conditions;
pub(crate) mod partial_keys;
pub(crate) mod passes;
pub(crate) mod query_time;
pub(crate) mod row_order;
pub(crate) mod rules;
pub(crate) mod select_after_limit;
pub(crate) mod session_rows;
pub(crate) mod set_operation;
pub(crate) mod shared_views;
pub(crate) mod subquery;
pub(crate) mod ties;
pub(crate) mod time_join;
pub(crate) mod usage;
pub(crate) mod window_rows;

//! PostgreSQL: change data capture, a sink, lookups.

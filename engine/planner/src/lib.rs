//! From SQL to a dataflow: parser, catalog, planner.

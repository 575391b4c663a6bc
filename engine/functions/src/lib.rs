//! Scalar functions of SQL.

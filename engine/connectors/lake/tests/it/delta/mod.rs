//! SQL jobs against deltalake and Polars.

mod maintenance;
mod peer;
mod reads;
mod refusals;
mod row_tracking;
mod s3;
mod table;
mod unity;
mod writes;

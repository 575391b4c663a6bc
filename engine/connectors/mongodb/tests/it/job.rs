//! Runs jobs in this process.

use std::path::Path;

use mongodb::bson::{Document, doc};
use mongodb::sync::Collection;
use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;
use tiderace_engine::embed::PipelineBuilder;

pub use crate::running::*;

pub const COLUMNS: &str = "_id STRING PRIMARY KEY NOT ENFORCED, k INT, v INT";

pub fn builder(sql: &str) -> PipelineBuilder {
    for_tests(Pipeline::builder(sql).connectors(tiderace_mongodb::register(Connectors::default())))
}

/// A job with the table `t` and the view `answer`.
pub fn query(columns: &str, options: &str, select: &str) -> PipelineBuilder {
    builder(&format!("CREATE TABLE t ({columns}) WITH ({options}); CREATE MATERIALIZED VIEW answer AS {select};"))
}

/// Shows every change that was lost or repeated, which a copy by key would hide.
pub fn totals(options: &str, checkpoints: &Path) -> PipelineBuilder {
    let job = query(COLUMNS, options, "SELECT k, count(*) AS n, sum(v) AS v FROM t GROUP BY k");
    job.checkpoints(checkpoints)
}

/// Waits until [`totals`] agrees with the server's own aggregation, after all earlier writes.
#[track_caller]
pub fn await_totals(job: &Pipeline, collection: &Collection<Document>) {
    collection.insert_one(doc! { "k": -1, "v": 1 }).run().unwrap();
    let groups = collection.aggregate([doc! { "$group": { "_id": "$k", "n": { "$sum": 1 }, "v": { "$sum": "$v" } } }]).run();
    let line = |group: Document| group.values().map(ToString::to_string).collect::<Vec<_>>().join("|");
    await_rows(job, &groups.unwrap().map(Result::unwrap).map(line).collect::<Vec<_>>());
}

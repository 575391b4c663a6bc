//! What a mark has to wait for when each row has very many matches.

use tiderace_engine::Pipeline;

use super::until;

#[test]
fn few_rows_queue_before_a_join_that_multiplies_them() {
    let sql = "CREATE TABLE t (v BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '0');
        CREATE TABLE hot (v BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '0', 'number-of-rows' = '4000');
        CREATE SINK s WITH ('connector' = 'blackhole') AS SELECT t.v FROM t JOIN hot ON (t.v = 7) = (hot.v = 7)";
    let job = Pipeline::start(sql).unwrap();
    until(|| job.progress().nodes.iter().any(|node| node.rows_out > 1_500_000));

    let read: u64 = job.progress().sources().map(|source| source.rows_in).sum();
    job.abort();

    // Full lanes hold about a million.
    assert!(read < 200_000, "{read} rows were read");
}

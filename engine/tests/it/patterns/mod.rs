//! `MATCH_RECOGNIZE`. Its forms are in `tests/slt/patterns.slt`, and its refusals in `tests/data/refused`.

mod generated;
mod in_time;
mod model;
mod plans;
mod ties;

const DELAY_MS: i64 = 5;
const TABLE: &str = "CREATE TABLE t (id BIGINT, k BIGINT, v BIGINT, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3), pt AS PROCTIME(),
    WATERMARK FOR ts AS ts - INTERVAL '0.005' SECOND) WITH ('connector' = 'memory');";

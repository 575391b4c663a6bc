//! Temporal and interval joins, sessions and frames against recorded rows of Apache Flink (`tests/data/flink`).

use serde_json::Value;
use tiderace_engine::runtime::{Job, JobOptions};

use super::{counted, net, planned};

#[test]
fn rows_on_bounds_go_where_they_do_in_flink() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/flink");
    let read = |name: &str| std::fs::read_to_string(format!("{folder}/{name}")).unwrap();
    let text = |row: Value| format!("{}|{}|{}", row["q"], row["x"], row["y"]).to_uppercase();
    let wanted = counted(read("rows.json").lines().map(|line| text(serde_json::from_str(line).unwrap())));
    for cores in [1, 3] {
        let job = planned(&read("job.sql").replace("${folder}", folder), cores);
        Job::start(job.graph, JobOptions { cores, pin: false, interval_ms: 1, poll_rows: 3, ..JobOptions::default() })
            .wait()
            .unwrap();
        assert_eq!(net(job.results[0].rows().unwrap()), wanted);
    }
}

//! The cases that every exactly-once sink passes.

use tiderace_engine::connect::Connectors;

use crate::server::{ClickHouse, UPSERTS};
use crate::sink_suite::{self, Target, parse_values};

impl Target for ClickHouse {
    const CAN_RESYNC: bool = false;

    fn connectors(&self) -> Connectors {
        crate::register(Connectors::default())
    }

    fn create(&self, name: &str) -> String {
        self.sql(&format!("CREATE TABLE test.{name} (k Int64, v Int64, {UPSERTS} ORDER BY k"));
        self.options(name)
    }

    fn values(&self, name: &str) -> Vec<i64> {
        parse_values(&self.sql(&format!("SELECT v FROM test.{name} FINAL")))
    }

    fn lose_commits(&self, _: &str) {
        self.sql("TRUNCATE test.tiderace_commits");
    }
}

#[test]
fn the_sink_follows_the_rule() {
    sink_suite::check(&ClickHouse::start());
}

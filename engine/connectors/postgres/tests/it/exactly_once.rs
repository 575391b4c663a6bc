//! The cases that every exactly-once sink passes.

use tiderace_engine::connect::Connectors;

use crate::server::{Server, connectors};
use crate::sink_suite::{self, Target, parse_values};

impl Target for Server {
    fn connectors(&self) -> Connectors {
        connectors()
    }

    fn create(&self, name: &str) -> String {
        self.sql(&format!("CREATE TABLE {name} (k bigint PRIMARY KEY, v bigint)"));
        let url = format!("jdbc:postgresql://127.0.0.1:{}/tiderace", self.port);
        format!("connector = 'jdbc', url = '{url}', username = 'tiderace', password = 'tiderace', 'table-name' = '{name}'")
    }

    fn values(&self, name: &str) -> Vec<i64> {
        parse_values(&self.sql(&format!("SELECT v FROM {name}")))
    }

    fn back_up(&self, _: &str) {
        self.sql("CREATE TABLE backup AS TABLE tiderace_commits");
    }

    fn lose_commits(&self, name: &str) {
        self.sql(&format!(
            "DELETE FROM {name} WHERE k > 1; DELETE FROM tiderace_commits; INSERT INTO tiderace_commits TABLE backup"
        ));
    }
}

#[test]
fn the_sink_follows_the_rule() {
    sink_suite::check(&Server::start());
}

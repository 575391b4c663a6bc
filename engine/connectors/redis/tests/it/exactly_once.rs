//! The cases that every exactly-once sink passes.

use tiderace_engine::connect::Connectors;

use crate::server::Server;
use crate::sink_suite::{self, Target};

impl Target for Server {
    fn connectors(&self) -> Connectors {
        tiderace_redis::register(Connectors::default())
    }

    fn create(&self, name: &str) -> String {
        format!("format = 'raw', 'key-prefix' = '{name}:', {}", self.options())
    }

    fn values(&self, name: &str) -> Vec<i64> {
        self.keys(&format!("{name}:*")).iter().map(|key| self.get(key).parse().unwrap()).collect()
    }

    fn lose_commits(&self, _: &str) {
        self.run("FLUSHALL");
    }
}

#[test]
fn the_sink_follows_the_rule() {
    sink_suite::check(&Server::start());
}

//! The cases that every exactly-once sink passes.

use tiderace_engine::connect::Connectors;

use super::sink_suite::{self, Target, parse_values};
use super::{shop, start};
use crate::server::Server;

impl Target for Server {
    fn connectors(&self) -> Connectors {
        tiderace_mysql::register(Connectors::default())
    }

    fn create(&self, name: &str) -> String {
        shop(self, &format!("CREATE TABLE {name} (k BIGINT PRIMARY KEY, v BIGINT)"));
        let url = format!("jdbc:mysql://127.0.0.1:{}/shop?useSSL=false&allowPublicKeyRetrieval=true", self.port);
        format!("connector = 'jdbc', url = '{url}', username = 'writer', password = 'secret', 'table-name' = '{name}'")
    }

    fn values(&self, name: &str) -> Vec<i64> {
        parse_values(&shop(self, &format!("SELECT v FROM {name}")).join(" "))
    }

    fn back_up(&self, _: &str) {
        shop(self, "CREATE TABLE backup AS SELECT * FROM tiderace_commits");
    }

    fn lose_commits(&self, name: &str) {
        shop(self, &format!("DELETE FROM {name} WHERE k > 1; REPLACE INTO tiderace_commits SELECT * FROM backup"));
    }
}

#[test]
fn the_sink_follows_the_rule() {
    let Some(server) = start() else { return };
    server.sql("GRANT CREATE TEMPORARY TABLES ON shop.* TO writer");
    sink_suite::check(&server);
}

//! What the tests must say differently to MySQL 8.0.

use crate::server::Server;

impl Server {
    pub fn is_version(&self, version: &str) -> bool {
        self.sql("SELECT version()").concat().starts_with(&format!("{version}."))
    }

    pub fn has_gtid_tags(&self) -> bool {
        !self.is_version("8.0")
    }

    /// Removes all transactions so far from the log.
    pub fn purge_log(&self) {
        let files = self.sql("FLUSH BINARY LOGS; SHOW BINARY LOGS");
        let (newest, _) = files.last().unwrap().split_once('|').unwrap();
        self.sql(&format!("PURGE BINARY LOGS TO '{newest}'"));
    }

    /// Also forgets their GTIDs.
    pub fn reset_log(&self) {
        self.sql(if self.is_version("8.0") { "RESET MASTER" } else { "RESET BINARY LOGS AND GTIDS" });
    }
}

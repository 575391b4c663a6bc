//! The example of a sink in the contributors' guide.

mod lines;

use tiderace_engine::connect::Connectors;

use crate::worker_connectors::sink_suite::{self, Target};

#[test]
fn the_guide_shows_the_compiled_text() {
    let block = concat!("```rust\n", include_str!("lines.rs"), "```\n");
    assert!(include_str!("../../../../docs/contributing/connector.md").contains(block), "copy lines.rs into the guide");
}

struct Files(tempfile::TempDir);

impl Target for Files {
    const TAKES_UPDATES: bool = false;
    const CAN_RESYNC: bool = false;

    fn connectors(&self) -> Connectors {
        lines::register(Connectors::default())
    }

    fn create(&self, name: &str) -> String {
        format!("connector = 'lines', format = 'csv', path = '{}'", self.0.path().join(name).display())
    }

    fn values(&self, name: &str) -> Vec<i64> {
        let text = std::fs::read_to_string(self.0.path().join(name)).unwrap();
        text.lines().map(|line| line.split_once(',').unwrap().1.parse().unwrap()).collect()
    }

    fn lose_commits(&self, name: &str) {
        std::fs::remove_file(self.0.path().join(format!("{name}.commits"))).unwrap();
    }
}

#[test]
fn the_example_follows_the_rule() {
    sink_suite::check(&Files(tempfile::tempdir().unwrap()));
}

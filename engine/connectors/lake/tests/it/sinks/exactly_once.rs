//! The cases that every exactly-once sink passes.

use std::cell::RefCell;
use std::collections::HashMap;

use tiderace_engine::connect::Connectors;

use crate::sink_suite::{self, Target, copy_folder, parse_values};
use crate::support::{FORMATS, Format, Lake, connectors};

struct Tables(Format, RefCell<HashMap<String, Lake>>);

impl Tables {
    fn lake(&self, name: &str) -> Lake {
        self.1.borrow_mut().entry(name.to_owned()).or_insert_with(|| Lake::new(self.0)).clone()
    }
}

impl Target for Tables {
    fn connectors(&self) -> Connectors {
        connectors()
    }

    fn create(&self, name: &str) -> String {
        self.lake(name).options()
    }

    fn values(&self, name: &str) -> Vec<i64> {
        parse_values(&self.lake(name).read("v BIGINT").join(" "))
    }

    fn back_up(&self, name: &str) {
        let lake = self.lake(name);
        copy_folder(&lake.root(), &lake.path("backup"));
    }

    fn lose_commits(&self, name: &str) {
        let lake = self.lake(name);
        copy_folder(&lake.path("backup"), &lake.root());
    }
}

#[test]
fn the_sink_follows_the_rule() {
    for format in FORMATS {
        sink_suite::check(&Tables(format, RefCell::default()));
    }
}

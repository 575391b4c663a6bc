//! The cases that every sink with refused rows passes.

use tiderace_engine::connect::Connectors;

use super::refusal_suite::{self, Refusing};
use super::sink_suite::Target;
use super::{shop, start};
use crate::server::Server;

impl Refusing for Server {
    fn connectors(&self) -> Connectors {
        Target::connectors(self)
    }

    fn create(&self, name: &str) -> String {
        let options = Target::create(self, name);
        shop(self, &format!("ALTER TABLE {name} ADD CONSTRAINT {name}_no_sevens CHECK (v % 7 <> 0)"));
        options
    }

    fn values(&self, name: &str) -> Vec<i64> {
        Target::values(self, name)
    }
}

#[test]
fn refused_rows_follow_the_rule() {
    let Some(server) = start() else { return };
    refusal_suite::check(&server);
}

//! The cases that every sink with refused rows passes.

use tiderace_engine::connect::Connectors;

use crate::refusal_suite::{self, Refusing};
use crate::server::{Server, connectors};
use crate::sink_suite::Target;

impl Refusing for Server {
    fn connectors(&self) -> Connectors {
        connectors()
    }

    fn create(&self, name: &str) -> String {
        let options = Target::create(self, name);
        self.sql(&format!(
            "ALTER TABLE {name} ADD CONSTRAINT no_sevens CHECK (v % 14 <> 0);
             CREATE OR REPLACE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''no_sevens''; END';
             CREATE TRIGGER odd_sevens BEFORE INSERT ON {name} FOR EACH ROW WHEN (NEW.v % 14 = 7) EXECUTE FUNCTION refuse()"
        ));
        options
    }

    fn values(&self, name: &str) -> Vec<i64> {
        Target::values(self, name)
    }
}

#[test]
fn refused_rows_follow_the_rule() {
    refusal_suite::check(&Server::start());
}

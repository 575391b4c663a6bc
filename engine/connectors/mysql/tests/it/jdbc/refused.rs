//! The cases that every sink with refused rows passes.

use tiderace_engine::Pipeline;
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

#[test]
fn each_blocked_row_has_its_own_reason() {
    let Some(server) = start() else { return };
    let options = Target::create(&server, "children");
    shop(
        &server,
        "CREATE TABLE parents (id BIGINT PRIMARY KEY); INSERT INTO parents VALUES (10); INSERT INTO children VALUES (1, 10);
         ALTER TABLE children ADD UNIQUE (v), ADD FOREIGN KEY (v) REFERENCES parents (id)",
    );

    let folder = tempfile::tempdir().unwrap();
    let sql = format!(
        "CREATE TABLE letters (raw STRING, message STRING) WITH (connector = 'filesystem', format = 'json', path = '{}');
         CREATE TABLE o (k BIGINT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH (on_error = 'dead_letter(letters)', {options});
         INSERT INTO o VALUES (2, 10), (3, 11);",
        folder.path().display()
    );
    Pipeline::builder(&sql).connectors(Target::connectors(&server)).cores(1).start().unwrap().wait().unwrap();

    let letters = refusal_suite::letters(folder.path());
    let reason = |key: char| {
        let letter = letters.iter().find(|letter| letter["raw"].as_str().unwrap().contains(key));
        letter.unwrap()["message"].as_str().unwrap()
    };
    assert!(reason('2').contains("a unique value"), "{letters:?}");
    assert!(reason('3').contains("a foreign key constraint fails"), "{letters:?}");
}

//! Debezium sends its last changes again after a crash. The rows must be those of the table that it reads.

use std::collections::BTreeMap;

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::{Value, json};

use super::broker::SHARED;
use super::*;

const SOURCE: &str = "t (id INT, status STRING, primary key (id) NOT ENFORCED)";
const TARGET: &str = "copy (id INT, status STRING, PRIMARY KEY (id) NOT ENFORCED)";
const DEBEZIUM: &str = "'format' = 'debezium-json'";
const HISTORIES: usize = 400;

/// The columns `status` and `version`, of which no job reads the second.
type Row = (&'static str, usize);

/// What a transaction may do with the keys of a table.
#[derive(Clone, Copy, PartialEq)]
enum Keys {
    StayUnique,
    /// Rows whose statuses differ swap their keys. All commits are in one millisecond, so that those of several histories can interleave.
    Swap,
    /// Equal rows swap too, and a row may move to an occupied key and back.
    MoveFreely,
}

/// Two keys of a table, and the events of their changes.
#[derive(Default)]
struct History {
    rows: BTreeMap<usize, Row>,
    events: Vec<Value>,
    transaction: usize,
    committed_ms: usize,
}

fn below(rng: &mut TestRng, end: usize) -> usize {
    rng.next_u32() as usize % end
}

impl History {
    fn random(rng: &mut TestRng, first_id: usize, keys: Keys) -> Self {
        let mut history = Self::default();
        let has_versions = below(rng, 2) == 0;
        for transaction in 1..=2 + below(rng, 6) {
            history.transaction = transaction;
            history.committed_ms = if keys == Keys::Swap { 1 } else { transaction };
            let statuses = Vec::from_iter(history.rows.values().map(|(status, _)| *status));
            let may_move = match (keys, &statuses[..]) {
                (Keys::Swap, [first, second]) => first != second,
                (Keys::MoveFreely, [_, _]) => true,
                _ => false,
            };
            if may_move && below(rng, 3) > 0 {
                history.move_keys(first_id, below(rng, 2) == 0 || keys == Keys::Swap);
                continue;
            }

            for _ in 0..=below(rng, 2) {
                let id = first_id + below(rng, 2);
                let version = if has_versions { history.events.len() } else { 0 };
                let new = Some((["open", "held"][below(rng, 2)], version));
                let is_delete = history.rows.contains_key(&id) && below(rng, 3) == 0;
                history.set(id, new.filter(|_| !is_delete));
            }
        }

        history
    }

    fn set(&mut self, id: usize, new: Option<Row>) {
        let old = match new {
            Some(new) => self.rows.insert(id, new),
            None => self.rows.remove(&id),
        };
        self.log(id, old, new);
    }

    /// Swaps the two rows, or moves the first to the other key and back.
    fn move_keys(&mut self, first_id: usize, is_swap: bool) {
        let second_id = first_id + 1;
        let mut moved = self.rows[&first_id];
        self.log(first_id, Some(moved), None);
        self.log(second_id, None, Some(moved));

        if is_swap {
            moved = self.rows.insert(second_id, moved).unwrap();
            self.rows.insert(first_id, moved);
        }
        self.log(second_id, Some(moved), None);
        self.log(first_id, None, Some(moved));
    }

    fn log(&mut self, id: usize, old: Option<Row>, new: Option<Row>) {
        let op = match (old, new) {
            (None, _) => "c",
            (_, None) => "d",
            _ => "u",
        };
        let row = |row: Option<Row>| row.map(|(status, version)| json!({ "id": id, "status": status, "version": version }));
        let source = json!({ "txId": self.transaction, "lsn": self.events.len() + 1, "ts_ms": self.committed_ms });
        self.events.push(json!({ "op": op, "before": row(old), "after": row(new), "source": source }));
    }

    /// The events of a producer that crashes once.
    fn sent(&self, rng: &mut TestRng) -> Vec<Value> {
        let crash = 1 + below(rng, self.events.len());
        [&self.events[..crash], &self.events[below(rng, crash)..]].concat()
    }
}

fn histories(rng: &mut TestRng, keys: Keys) -> Vec<History> {
    (0..HISTORIES).map(|at| History::random(rng, 2 * at, keys)).collect()
}

fn final_rows(histories: &[History], statuses: &[&str]) -> Vec<String> {
    let rows = histories.iter().flat_map(|history| &history.rows).filter(|(_, (status, _))| statuses.contains(status));
    sorted(rows.map(|(id, (status, _))| format!("{id} {status}")))
}

fn send(topic: &str, records: impl IntoIterator<Item = (usize, Value)>) {
    SHARED.send(topic, records.into_iter().map(|(partition, event)| (partition as i32, "k", event.to_string())));
}

/// Copies each round of records in a run of its own, so in ticks of its own. Returns the target's rows.
fn copied(name: &str, query: &str, rounds: Vec<Vec<(usize, Value)>>) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let target = format!("{name}-copy");
    SHARED.topic(name, 2);
    SHARED.topic(&target, 1);
    let sql =
        SHARED.table(SOURCE, name, &[DEBEZIUM]) + &SHARED.table(TARGET, &target, &[]) + &format!("INSERT INTO copy {query};");

    for (round, records) in rounds.into_iter().enumerate() {
        send(name, records);
        let pipeline = kept(&sql, directory.path()).cores(1 + round % 2).start().unwrap();
        assert!(!pipeline.explain().contains("UpsertNormalize"), "a copy does not keep all rows");
        until(|| status(&pipeline, "t").behind == Some(0));
        pipeline.stop().unwrap();
    }
    select(&SHARED.table(TARGET, &target, &[BOUNDED]), "SELECT * FROM copy", 1)
}

/// A name for the topics, the query, and the statuses that it keeps.
const COPIES: [(&str, &str, &[&str]); 2] =
    [("all", "SELECT * FROM t", &["open", "held"]), ("open", "SELECT id, lower(status) FROM t WHERE status = 'open'", &["open"])];

#[test]
fn a_copy_has_the_rows_of_its_table() {
    copies_follow_random_histories("repeats", Keys::StayUnique);
}

#[test]
fn a_copy_has_the_rows_of_a_table_whose_keys_are_swapped() {
    copies_follow_random_histories("repeats-swapped", Keys::Swap);
}

#[test]
fn a_copy_has_the_rows_of_a_table_whose_equal_rows_move_freely() {
    copies_follow_random_histories("repeats-moved", Keys::MoveFreely);
}

fn copies_follow_random_histories(prefix: &str, keys: Keys) {
    let mut rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    for (name, query, statuses) in COPIES {
        let histories = histories(&mut rng, keys);
        let mut rounds = vec![Vec::new(); 3];
        for (at, history) in histories.iter().enumerate() {
            let mut round = 0;
            for event in history.sent(&mut rng) {
                round = (round + usize::from(below(&mut rng, 5) == 0)).min(2);
                rounds[round].push((at % 2, event));
            }
        }
        assert_eq!(copied(&format!("{prefix}-{name}"), query, rounds), final_rows(&histories, statuses), "{query}");
    }
}

#[test]
fn a_copy_keeps_the_row_that_has_replaced_a_deleted_one() {
    let insert = |id: i32, status: &str| (0, json!({ "op": "c", "after": { "id": id, "status": status } }));
    let delete = |id: i32, status: &str| (0, json!({ "op": "d", "before": { "id": id, "status": status } }));
    // The old row of 1 is deleted in the tick of the new one, and that of 2 in the next run.
    let rounds = vec![
        vec![insert(1, "held"), insert(2, "held")],
        vec![insert(1, "open"), delete(1, "held"), insert(2, "open")],
        vec![delete(2, "held")],
    ];

    for (name, query, _) in COPIES {
        assert_eq!(copied(&format!("repeats-replaced-{name}"), query, rounds.clone()), ["1 open", "2 open"], "{query}");
    }
}

#[test]
fn a_copy_deletes_a_row_whose_table_has_gained_a_column_within_the_transaction() {
    let source = |lsn: i32| json!({ "txId": 7, "lsn": lsn, "ts_ms": 1 });
    let insert = |id: i32| (0, json!({ "op": "c", "after": { "id": id, "status": "open" }, "source": source(id) }));
    let old_row = |id: i32| json!({ "id": id, "status": "open", "added": null });
    let delete = |id: i32| (0, json!({ "op": "d", "before": old_row(id), "source": source(10 + id) }));

    let rounds = vec![vec![insert(1), insert(2), insert(3), delete(1)], vec![delete(2)]];
    assert_eq!(copied("repeats-altered", "SELECT * FROM t", rounds), ["3 open"]);
}

#[test]
fn positions_in_the_log_tell_repeats_under_a_deferred_constraint() {
    let mut rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let topic = "repeats-deferred";
    SHARED.topic(topic, 1);
    let histories = histories(&mut rng, Keys::MoveFreely);
    send(topic, histories.iter().flat_map(|history| history.sent(&mut rng)).map(|event| (0, event)));

    let table = SHARED.table(SOURCE, topic, &[DEBEZIUM, BOUNDED]);
    assert_eq!(select(&table, "SELECT * FROM t", 2), final_rows(&histories, &["open", "held"]));
}

#[test]
fn an_earlier_position_of_a_later_commit_is_no_repeat() {
    let topic = "repeats-restored";
    SHARED.topic(topic, 1);
    let row = |status: &str| json!({ "id": 1, "status": status });
    let source = |lsn: i32, committed_ms: i32| json!({ "txId": 7, "lsn": lsn, "ts_ms": committed_ms });
    let insert = json!({ "op": "c", "after": row("open"), "source": source(900, 1) });
    let after_restore = json!({ "op": "u", "before": row("open"), "after": row("held"), "source": source(500, 2) });
    send(topic, [(0, insert), (0, after_restore)]);

    assert_eq!(select(&SHARED.table(SOURCE, topic, &[DEBEZIUM, BOUNDED]), "SELECT * FROM t", 1), ["1 held"]);
}

#[test]
fn upserts_cannot_be_filtered_before_they_are_kept() {
    let sql = SHARED.table(TARGET, "repeats-unread", &["'scan.changelog.filter' = 'true'"]) + "SELECT count(*) FROM copy;";
    let error = run(job(&sql)).unwrap_err();
    assert!(error.message.contains("cannot be filtered before they are kept"), "{error}");
}

//! A pairwise join keeps a key's few rows in the key's record, and more of them in chunks.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tiderace_testing::rounds;

use crate::data::Rng;
use crate::edits::EditedJob;

const NAMES: [&str; 2] = ["a", "b"];
const TABLES: &str = "
    CREATE TABLE a (id BIGINT, k BIGINT, s STRING) WITH ('connector' = 'memory');
    CREATE TABLE b (id BIGINT, k BIGINT, s STRING) WITH ('connector' = 'memory');";

fn row(id: u64, key: u64) -> Value {
    json!({ "id": id, "k": key, "s": "x".repeat(id as usize * 7 % 90) })
}

#[test]
fn a_key_with_one_row_on_each_side_takes_one_record() {
    const KEYS: u64 = 5000;

    let job = EditedJob::new(&NAMES);
    let run =
        job.start(&format!("{TABLES} CREATE MATERIALIZED VIEW v AS SELECT sum(a.id + b.id) AS n FROM a JOIN b USING (k)"), 1);
    for name in NAMES {
        run.insert(name, &Vec::from_iter((0..KEYS).map(|id| row(id, id))));
    }

    let nodes = run.0.stop().unwrap().progress.nodes;
    let bytes = nodes.iter().find(|node| node.name.starts_with("Join")).unwrap().state_bytes;

    // Three records take at least 170 bytes.
    assert!((20..130).contains(&(bytes / KEYS)), "{bytes} bytes");
}

#[test]
fn keys_that_grow_and_shrink_keep_their_matches_through_edits_and_rescales() {
    for seed in 0..rounds(2, 30) {
        let rng = &mut Rng::new(seed);
        let job = EditedJob::new(&NAMES);

        let mut tables = [BTreeMap::new(), BTreeMap::new()];
        for (round, inserts_in_8) in [3, 7, 1, 4].into_iter().enumerate() {
            // The edit makes the join convert its rows, and emit its result again.
            let texts = if round < 2 { "a.s, b.s" } else { "a.s" };
            let view = format!(
                "CREATE MATERIALIZED VIEW v AS SELECT coalesce(a.id, 99) AS x, coalesce(b.id, 99) AS y, strpos(concat_ws('', {texts}), 'y') AS z
                 FROM a FULL JOIN b ON a.k = b.k AND a.id < b.id"
            );
            let run = job.start(&format!("{TABLES} {view}"), 1 + rng.below(3) as usize);
            for side in [0, 1, 0, 1] {
                let mut changes = Vec::new();
                for _ in 0..30 {
                    let id = rng.below(30);
                    let key = rng.below(3) + rng.below(4);
                    changes.extend(tables[side].remove(&id).map(|key| (row(id, key), -1)));
                    if rng.below(8) < inserts_in_8 {
                        tables[side].insert(id, key);
                        changes.push((row(id, key), 1));
                    }
                }

                run.change(NAMES[side], &changes);
            }

            let pairs = tables[0].iter().flat_map(|a| tables[1].iter().map(move |b| (a, b)));
            let mut pairs = Vec::from_iter(pairs.filter(|(a, b)| a.1 == b.1 && a.0 < b.0).map(|(a, b)| [*a.0, *b.0]));
            for (side, id) in (0..2).flat_map(|side| tables[side].keys().map(move |id| (side, *id))) {
                if pairs.iter().all(|pair| pair[side] != id) {
                    pairs.push(if side == 0 { [id, 99] } else { [99, id] });
                }
            }

            let mut expected = Vec::from_iter(pairs.iter().map(|[x, y]| format!("{x} {y} 0")));
            expected.sort();
            assert_eq!(run.view("v"), expected, "seed {seed}, round {round}");
            run.stop();
        }
    }
}

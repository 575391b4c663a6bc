//! Snapshots by unusual keys, in small chunks, with crashes and under writes. The server's own aggregation is the oracle.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::job;
use crate::running::{await_rows, crash, rows, until};
use crate::server::Server;

const ROWS: usize = 240;
const CRASHES: usize = 6;

/// The type of the column `x`, its value for the number `#`, and the key. The labels have another order than their numbers.
const KEYS: [[&str; 3]; 11] = [
    ["ENUM('z', 'a', 'it''s', '😀', '1')", "1 + # % 5", "PRIMARY KEY (x, id)"],
    ["ENUM('z', 'a', 'm')", "1 + # % 3", "PRIMARY KEY (k DESC, x DESC, id DESC)"],
    ["SET('z', 'a', 'm')", "# % 8", "PRIMARY KEY (x, id)"],
    ["TEXT", "concat(elt(1 + # % 4, 'a', 'B', 'é', 'Z'), left(sha2(id, 256), 32), #)", "PRIMARY KEY (k, x(9))"],
    ["BLOB", "concat(unhex(left(sha2(id, 256), 32)), #)", "PRIMARY KEY (x(8))"],
    ["BIT(9)", "# * 7 % 512", "PRIMARY KEY (x, id)"],
    ["TIME(3)", "sec_to_time((# % 9 - 4) * 100000.5)", "PRIMARY KEY (x, id)"],
    ["FLOAT", "(# % 9 - 4) * pow(10, # % 5 * 9 - 20) / 3", "PRIMARY KEY (x, id)"],
    ["INT", "# % 7", "PRIMARY KEY (x, id DESC)"],
    ["INT", "# % 7", "PRIMARY KEY (x DESC, id DESC)"],
    ["INT", "# % 7", "UNIQUE KEY first (x, id), UNIQUE KEY another (id)"],
];

#[test]
fn each_row_counts_once_whatever_the_key() {
    let Some(server) = Server::start() else { return };
    let mut tables = String::new();
    for (at, [kind, value, key]) in KEYS.iter().enumerate() {
        server.sql(&format!(
            "USE shop; CREATE TABLE t{at} (id INT NOT NULL, k INT NOT NULL, x {kind} NOT NULL, v INT, {key});
             INSERT INTO t{at} WITH RECURSIVE s(id) AS (SELECT 0 UNION ALL SELECT id + 1 FROM s WHERE id + 1 < {ROWS})
               SELECT id, id % 2, {}, 1 FROM s",
            value.replace('#', "id")
        ));
        tables += &server.table(&format!("t{at}"), "id INT, v INT", ", 'scan.incremental.snapshot.chunk.size' = '3'");
    }

    let of_table = |at| format!("SELECT {at} AS t, id, v FROM t{at}");
    let all = Vec::from_iter((0..KEYS.len()).map(of_table)).join(" UNION ALL ");
    let totals = format!("SELECT t, count(*) AS n, sum(id * v) AS v FROM ({all}) u GROUP BY t");
    let folder = tempfile::tempdir().unwrap();
    let start = || job(&tables, &totals).checkpoints(folder.path()).start().unwrap();

    // Rows move to both sides of the snapshot's position.
    let changes = |round: usize| {
        let of_table = |(at, [_, value, _]): (usize, &[&str; 3])| {
            let value = value.replace('#', &format!("(id + {round})"));
            format!("UPDATE t{at} SET x = {value}, v = v + 1 WHERE id % 11 = {round} % 11;")
        };
        String::from_iter(KEYS.iter().enumerate().map(of_table))
    };

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for first in (0..300).step_by(3).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                server.sql(&format!("USE shop; {}", String::from_iter((first..first + 3).map(changes))));
            }
        });

        for round in 1..=CRASHES {
            let running = start();
            let count = |row: &String| row.split('|').nth(1).unwrap().parse::<usize>().unwrap();
            until(
                || rows(&running, "answer").iter().map(count).sum::<usize>(),
                |read| *read >= KEYS.len() * ROWS * round / (CRASHES + 1) || running.is_finished(),
            );
            crash(running);
        }
        is_done.store(true, Ordering::Relaxed);
    });

    await_rows(&start(), &server.sql(&format!("USE shop; {totals}")));
}

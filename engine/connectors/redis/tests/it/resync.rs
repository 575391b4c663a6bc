//! The keys with a table's prefix are made the job's result again.

use crate::job::{add, assert_fails, totals, while_running, with_checkpoints};
use crate::server::Server;

#[test]
fn damaged_and_lost_keys_are_repaired_and_other_prefixes_stay() {
    let server = Server::start();
    let job = || with_checkpoints(&totals(&server.options()), server.home.path());
    let running = job().start().unwrap();
    for k in 1..=3 {
        add(&running, k, 10);
    }

    running.stop().unwrap();
    drop(running);
    let values = || Vec::from_iter(server.keys("t:*").iter().map(|key| format!("{key}={}", server.get(key))));

    server.run(&format!("MSET t:2 0 t2 other{}", (10..3000).map(|k| format!(" t:{k} 0")).collect::<Vec<_>>().concat()));
    server.run("DEL t:1");

    let killed = job().setting("resync.totals", "1").start().unwrap();
    killed.abort();
    drop(killed.wait());
    drop(killed);
    job().setting("resync.totals", "1").start().unwrap().stop().unwrap();
    assert_eq!(values(), ["t:1=10", "t:2=10", "t:3=10"]);
    assert_eq!(server.get("t2"), "other");

    server.run("FLUSHALL");
    let resumed = |request| job().setting("resync.totals", request).start();
    assert_fails(resumed("1").and_then(|job| Ok(job.stop().map(drop)?)), "TR-3274", "tiderace resync");

    let running = resumed("2").unwrap();
    add(&running, 1, 1);
    while_running(&running, || values() == ["t:1=11", "t:2=10", "t:3=10"]);
}

#[test]
fn keys_that_may_belong_to_others_are_refused() {
    let server = Server::start();
    let sql = totals(&server.options());
    let nested = format!(
        "{sql} CREATE TABLE more (k INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH (format = 'raw', 'key-prefix' = 't:more:', {});
         INSERT INTO more SELECT k, count(*) FROM t GROUP BY k;",
        server.options()
    );

    let with_prefix = |prefix| sql.replace("'t:'", prefix);
    for (sql, why) in [(with_prefix("''"), "cannot replace"), (with_prefix("'t'"), "cannot replace"), (nested, "overlaps")] {
        let folder = tempfile::tempdir().unwrap();
        let run = |job: tiderace_engine::embed::PipelineBuilder| job.start().and_then(|job| Ok(job.stop().map(drop)?));
        run(with_checkpoints(&sql, folder.path())).unwrap();
        assert_fails(run(with_checkpoints(&sql, folder.path()).setting("resync.totals", "1")), "cannot resynchronize", why);
    }
}

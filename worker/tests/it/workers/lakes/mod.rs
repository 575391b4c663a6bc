//! Pods that write Delta and Iceberg tables on S3, beside foreign readers and writers.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use rustix::process::Signal;
use serde_json::json;

use super::failover::{ON_S3, await_all_at_home, await_takeover, lose_with_volume, order, pods_with_s3};
use super::pods::Pods;
use super::s3_files::proxy::{Fault, Proxy};
use super::{holds, until};
use crate::object_stores::start_catalog;

const COPIES: &str = "SELECT id, id * 2 AS n, id % 2 AS p FROM ids";
/// Keys change their partition, vanish and come back.
const COUNTS: &str = "SELECT id % 200 AS k, count(*) AS n, count(*) % 2 AS p FROM ids GROUP BY id % 200 HAVING count(*) % 3 <> 0";
const TABLES: [(&str, &str); 4] =
    [("iceberg_copies", COPIES), ("delta_counts", COUNTS), ("iceberg_counts", COUNTS), ("delta_copies", COPIES)];

type Rows = Vec<Vec<i64>>;

fn service(name: &str) -> Command {
    Command::new(crate::root().join(format!("e2e/services/{name}.sh")))
}

/// The job's input, and `foreign.py`.
struct Outside {
    python: Child,
    input: PathBuf,
    ids: i64,
    foreign_rows: i64,
}

impl Outside {
    fn start(input: PathBuf, endpoint: &str, uri: &str) -> Self {
        fs::create_dir(&input).unwrap();
        let mut python = service("lake-tools");
        python.arg("python").arg(crate::root().join("worker/tests/it/workers/lakes/foreign.py")).args([endpoint, uri]);
        Self { python: python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap(), input, ids: 0, foreign_rows: 0 }
    }

    fn ask(&mut self, request: &str) -> Rows {
        writeln!(self.python.stdin.as_mut().unwrap(), "{request}").unwrap();
        let answer = BufReader::new(self.python.stdout.as_mut().unwrap()).lines().next().expect(request);
        serde_json::from_str(&answer.unwrap()).unwrap()
    }

    fn source(&self, more: &str) -> String {
        let path = self.input.display();
        format!("CREATE TABLE ids (id BIGINT) WITH (connector = 'filesystem', path = '{path}', format = 'csv'{more});")
    }

    /// Adds enough files for every worker to get some.
    fn feed(&mut self) {
        for _ in 0..12 {
            fs::write(self.input.join(".next"), String::from_iter((self.ids..self.ids + 7).map(|id| format!("{id}\n")))).unwrap();
            fs::rename(self.input.join(".next"), self.input.join(format!("{}.csv", self.ids))).unwrap();
            self.ids += 7;
        }
    }

    fn append_foreign_rows(&mut self) {
        self.foreign_rows += 1;
        for (table, _) in &TABLES {
            self.ask(&format!("append {table} -{}", self.foreign_rows));
        }
    }

    /// The foreign rows, and the batch answer.
    fn expected(&self, query: &str) -> Rows {
        let mut batch = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        let answer =
            batch.args(["query", "--format", "csv", &format!("{} {query} ORDER BY 1", self.source(""))]).output().unwrap();
        assert!(answer.status.success(), "{answer:?}");
        let own = answer.stdout.lines().skip(1).map(|line| line.unwrap().split(',').map(|n| n.parse().unwrap()).collect());
        (-self.foreign_rows..0).map(|id| vec![id, 0, 0]).chain(own).collect()
    }

    #[track_caller]
    fn await_rows(&mut self, reader: &str, pods: &Pods) {
        for (table, query) in TABLES {
            let expected = self.expected(query);
            until(table, || {
                let found = self.ask(&format!("{reader} {table}"));
                holds(found == expected, (found.len(), expected.len(), pods.log(0)))
            });
        }
    }
}

impl Drop for Outside {
    fn drop(&mut self) {
        drop(self.python.kill());
        drop(self.python.wait());
    }
}

fn job(outside: &Outside, endpoint: &str, uri: &str) -> String {
    let statements = TABLES.map(|(table, query)| {
        let key = if query == COUNTS { "PRIMARY KEY NOT ENFORCED" } else { "NOT NULL" };
        let options = if table.starts_with("delta") {
            format!("connector = 'delta', 'table-path' = 's3://tiderace/{table}', 's3.endpoint' = '{endpoint}'")
        } else {
            format!("connector = 'iceberg', 'catalog-type' = 'rest', uri = '{uri}', 'catalog-database' = 'db'")
        };
        format!(
            "CREATE TABLE {table} (id BIGINT {key}, n BIGINT, p BIGINT) PARTITIONED BY (p) WITH ({options});
             INSERT INTO {table} {query};"
        )
    });

    let source = outside.source(", 'source.monitor-interval' = '100 ms'");
    format!("{ON_S3} SET 'checkpoint.interval' = '500 ms'; {source} {}", statements.concat())
}

/// Loses the answer to every third commit, and refuses all commits while the flag is set.
fn unreliable(endpoint: &str, is_commit: fn(&str) -> bool) -> (Proxy, Arc<AtomicBool>) {
    let is_down = Arc::new(AtomicBool::new(false));
    let commits = AtomicUsize::new(0);
    let flag = is_down.clone();
    let proxy = Proxy::start(endpoint, move |request| match is_commit(request) {
        true if flag.load(SeqCst) => Some(Fault::Throttle),
        true => commits.fetch_add(1, SeqCst).is_multiple_of(3).then_some(Fault::Cut),
        false => None,
    });
    (proxy, is_down)
}

#[test]
fn foreign_readers_get_the_batch_answer_after_kills_lost_answers_a_failover_and_a_rescale() {
    if ["lake-tools", "iceberg-rest"].iter().any(|name| service(name).arg("available").status().unwrap().code() == Some(77)) {
        return;
    }
    let Some((s3, mut pods)) = pods_with_s3(3) else { return };

    let endpoint = pods.environment[0].1.clone();
    let (_catalog, uri) = start_catalog(&s3);
    let delta = unreliable(&endpoint, |request| request.starts_with("PUT") && request.contains("_delta_log/0"));
    let iceberg = unreliable(&uri, |request| request.starts_with("POST") && request.contains("/tables/"));

    let mut outside = Outside::start(pods.root().join("in"), &endpoint, &uri);
    let sql = job(&outside, &delta.0.endpoint(), &iceberg.0.endpoint());
    pods.set_job(&sql);
    pods.start_all();
    await_all_at_home(&pods);

    for worker in [2, 0] {
        outside.feed();
        outside.append_foreign_rows();
        outside.feed();
        pods.kill(worker);
        pods.start(worker);
        await_all_at_home(&pods);
        outside.await_rows("read", &pods);
    }

    // Leaves a commit in progress, and later checkpoints behind it.
    let block = |(proxy, is_down): &(Proxy, Arc<AtomicBool>), outside: &mut Outside, pods: &Pods| {
        is_down.store(true, SeqCst);
        let before = proxy.faults();
        outside.feed();
        until("a refused commit", || holds(proxy.faults() > before, pods.log(0)));
        outside.feed();
        await_all_at_home(pods);
    };

    // The committer wakes up after another worker has taken over.
    block(&delta, &mut outside, &pods);
    pods.signal(0, Signal::STOP);
    delta.1.store(false, SeqCst);
    await_takeover(&pods, 0);
    outside.feed();
    pods.signal(0, Signal::CONT);
    await_all_at_home(&pods);
    outside.await_rows("read", &pods);

    block(&iceberg, &mut outside, &pods);
    outside.append_foreign_rows();
    for worker in pods.all() {
        lose_with_volume(&mut pods, worker);
    }

    iceberg.1.store(false, SeqCst);
    pods.resize(2);
    pods.set_job(&sql);
    pods.epoch += 1;

    order(&mut pods, json!({"id": "rescale", "state": "AllowDropped", "expectsState": true}));
    pods.start_all();
    outside.feed();
    await_all_at_home(&pods);
    outside.await_rows("read", &pods);
    pods.terminate_all();
    outside.await_rows("polars", &pods);
}

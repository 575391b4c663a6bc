//! By SQL, with the broker and the registry of `e2e/services`.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::{Value, json};
use tempfile::TempDir;
use tiderace_engine::error::Diagnostics;
use tiderace_engine::{Pipeline, PipelineBuilder};

use crate::cases::{Case, cases, connectors, json, until};

const SERVERS: [&str; 2] = ["kafka", "schema-registry"];
const PORTS: [&str; 5] = ["KAFKA", "SR", "KAFKA_SASL", "KAFKA_CTRL", "KAFKA_SSL"];
const TIMEOUT: Duration = Duration::from_secs(120);

struct Servers {
    home: TempDir,
    ports: Vec<u32>,
}

/// The multiplicity of each row.
type Rows = BTreeMap<String, i64>;

fn net(changes: impl IntoIterator<Item = (i64, Value)>) -> Rows {
    let mut rows = Rows::new();
    for (weight, mut row) in changes {
        row.sort_all_objects();
        *rows.entry(row.to_string()).or_default() += weight;
    }
    rows.retain(|_, weight| *weight != 0);
    rows
}

impl Servers {
    fn start() -> Self {
        // Below the ephemeral port range, and apart from other crates' tests.
        let free =
            (28_200 + std::process::id() % 100 * 8..).filter(|port| TcpListener::bind(format!("127.0.0.1:{port}")).is_ok());
        let servers = Self { home: tempfile::tempdir().unwrap(), ports: free.take(PORTS.len()).collect() };
        for server in SERVERS {
            let output = servers.script(server, "start");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }

        servers
    }

    fn script(&self, server: &str, verb: &str) -> Output {
        let path = |name: &str| std::env::var_os(name).map(PathBuf::from);
        let cache = path("XDG_CACHE_HOME").unwrap_or_else(|| path("HOME").unwrap().join(".cache"));
        let mut script = Command::new(format!("../../../e2e/services/{server}.sh"));
        script.env("TIDERACE_E2E_DIST", path("TIDERACE_E2E_DIST").unwrap_or_else(|| cache.join("tiderace-e2e/dist")));
        script.envs(PORTS.iter().zip(&self.ports).map(|(name, port)| (format!("TIDERACE_{name}_PORT"), port.to_string())));
        // A broker that a busy machine has held up must not lose its partitions.
        script.env("TIDERACE_KAFKA_SESSION_MS", "60000");
        script.env("TIDERACE_E2E_HOME", self.home.path()).env("TIDERACE_E2E_WAIT", "300").arg(verb).output().unwrap()
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}/apis/ccompat/v7", self.ports[1])
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "-H", "content-type: application/json", "-X", method, "-d"]);
        let output = curl.arg(body.to_string()).arg(self.url() + path).output().unwrap();
        assert!(output.status.success(), "{path}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn config(&self) -> ClientConfig {
        ClientConfig::new().set("bootstrap.servers", format!("127.0.0.1:{}", self.ports[0])).clone()
    }

    fn create_topics(&self, names: &std::collections::BTreeSet<String>) {
        let admin: AdminClient<DefaultClientContext> = self.config().create().unwrap();
        let topics: Vec<_> = names.iter().map(|name| NewTopic::new(name, 1, TopicReplication::Fixed(1))).collect();
        let options = AdminOptions::new().operation_timeout(Some(TIMEOUT));
        assert!(futures::executor::block_on(admin.create_topics(&topics, &options)).unwrap().iter().all(Result::is_ok));
        for name in names {
            until(|| admin.inner().fetch_watermarks(name, 0, Duration::from_secs(5)).is_ok());
        }
    }

    fn job(&self, sql: &str) -> PipelineBuilder {
        let topic = |connector| {
            format!("'connector' = '{connector}', 'properties.bootstrap.servers' = '127.0.0.1:{}', 'topic' = ", self.ports[0])
        };
        let sql =
            sql.replace("${topic}", &topic("kafka")).replace("${upserts}", &topic("upsert-kafka")).replace("${url}", &self.url());
        Pipeline::builder(&sql.replace("${bounded}", "'scan.bounded.mode' = 'latest-offset'")).connectors(connectors()).cores(2)
    }

    fn run(&self, sql: &str) -> Result<Rows, Diagnostics> {
        println!("{sql}");
        let pipeline = self.job(sql).start()?;
        let results = pipeline.results();
        until(|| pipeline.is_finished());
        pipeline.wait()?;
        let batches = results.into_iter().flatten().map(Result::unwrap);
        Ok(net(batches.flat_map(|batch| json(&batch.rows).into_iter().enumerate().map(move |(at, row)| (batch.weight(at), row)))))
    }

    fn check(&self, case: &Case, producer: &BaseProducer) {
        let Case { name, format, columns, .. } = case;
        let register = |(at, mut schema): (usize, Value)| {
            if let Some(subject) = schema.pointer_mut("/references/0/subject") {
                *subject = format!("{name}-0").into();
            }
            let subject = if at + 1 == case.schemas.len() { format!("{name}-copy-value") } else { format!("{name}-{at}") };
            self.call("POST", &format!("/subjects/{subject}/versions"), &schema)["id"].as_u64().unwrap() as u32
        };

        let ids: Vec<u32> = case.schemas.iter().cloned().enumerate().map(register).collect();
        let records = case.records(|at| ids[at]);
        for record in &records {
            producer.send(BaseRecord::<(), _>::to(name).payload(record)).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();

        let options: Vec<_> = case.options(&self.url()).iter().map(|(key, value)| format!(", '{key}' = '{value}'")).collect();
        let table = format!("({columns}) WITH ('format' = '{format}'{}, ${{topic}}", options.concat());
        let source = format!("CREATE TABLE a {table}'{name}', ${{bounded}}, 'on_error' = 'skip');");
        let expected =
            case.expected().into_iter().flat_map(|rows| serde_json::from_value::<Vec<(i64, Value)>>(rows).unwrap_or_default());
        assert_eq!(self.run(&format!("{source} SELECT * FROM a")).unwrap(), net(expected));

        if case.writes && !format.starts_with("debezium") {
            self.run(&format!("{source} CREATE TABLE b {table}'{name}-copy'); INSERT INTO b SELECT * FROM a")).unwrap();
            let copied = self.run(&format!(
                "CREATE TABLE b (b BYTES) WITH (${{topic}}'{name}-copy', ${{bounded}}, 'format' = 'raw'); SELECT * FROM b"
            ));
            assert_eq!(copied.unwrap(), net(records.iter().map(|record| (1, json!({ "b": BASE64_STANDARD.encode(record) })))));
        }
    }

    /// Records whose schemas are fetched again by each run.
    fn kills(&self) {
        let table = |name: &str| {
            format!(
                "CREATE TABLE {name} (n INT) WITH (${{topic}}'{name}', 'format' = 'avro-confluent', 'avro-confluent.url' = '${{url}}'"
            )
        };

        let (from, to) = (table("counted"), table("copied"));
        let numbers =
            "CREATE TABLE g (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000', 'fields.n.kind' = 'sequence',
            'fields.n.start' = '1', 'fields.n.end' = '4000');";
        let writer = self.job(&format!("{numbers} {from}); INSERT INTO counted SELECT n FROM g")).start().unwrap();

        let sql = format!(
            "{from}, 'scan.bounded.mode' = 'specific-offsets', 'scan.bounded.specific-offsets' = 'partition:0,offset:4000');
             {to}, 'sink.delivery-guarantee' = 'exactly-once'); INSERT INTO copied SELECT n FROM counted"
        );
        for checkpoints in [2, 1, 4, 3, u64::MAX] {
            let job = self
                .job(&sql)
                .checkpoints(self.home.path().join("job"))
                .checkpoint_interval(Duration::from_millis(100))
                .start()
                .unwrap();
            until(|| job.is_finished() || job.job().completed_checkpoints().is_some_and(|(count, _)| count >= checkpoints));
            if checkpoints < u64::MAX {
                job.abort();
            }
            job.wait().unwrap();
        }

        writer.wait().unwrap();
        // A transaction's marker may reach the partition after its commit has returned.
        let count = format!("{to}, ${{bounded}}); SELECT count(*) AS n, count(DISTINCT n) AS different FROM copied");
        let once = net([(1, json!({ "n": 4000, "different": 4000 }))]);
        let mut seen = Rows::new();
        until(|| {
            seen = self.run(&count).unwrap();
            seen.keys().all(|row| serde_json::from_str::<Value>(row).unwrap()["different"] == 4000)
        });
        assert_eq!(seen, once);
    }

    fn keys_keep_their_schema(&self) {
        let register = |doc: &str| {
            let schema = json!({ "type": "record", "name": "K", "fields": [{ "name": "id", "type": "int", "doc": doc }] });
            self.call("POST", "/subjects/board-key/versions", &json!({ "schema": schema.to_string() }))["id"].clone()
        };
        let format = "'format' = 'raw', 'value.fields-include' = 'EXCEPT_KEY', 'key.fields' = 'id'";
        let sql = format!(
            "CREATE TABLE a (s STRING) WITH (${{topic}}'scores', 'format' = 'raw', 'scan.startup.mode' = 'earliest-offset');
             CREATE TABLE b (id INT, s STRING) WITH (${{topic}}'board', {format}, 'key.format' = 'avro-confluent', 'key.avro-confluent.url' = '${{url}}');
             INSERT INTO b SELECT 1, s FROM a"
        );

        let producer: BaseProducer = self.config().set("enable.idempotence", "true").create().unwrap();
        let ids = [("first", "b"), ("second", "b"), ("third", "renamed")].map(|(doc, sink)| {
            let id = register(doc);
            let sql = sql.replace(" b ", &format!(" {sink} "));
            producer.send(BaseRecord::<(), _>::to("scores").payload(doc)).unwrap();
            producer.flush(TIMEOUT).unwrap();
            let job = self.job(&sql).checkpoints(self.home.path().join("board")).start().unwrap();
            until(|| job.job().connectors().iter().any(|(_, name, status)| name == "a" && status.behind == Some(0)));
            job.stop().unwrap();
            id
        });
        assert_ne!(ids[0], ids[1]);

        let keys = self.run(&format!(
            "CREATE TABLE b (id BYTES, s STRING) WITH (${{topic}}'board', ${{bounded}}, {format}, 'key.format' = 'raw');
             SELECT count(*) AS n, count(DISTINCT id) AS different FROM b"
        ));
        assert_eq!(keys.unwrap(), net([(1, json!({ "n": 3, "different": 1 }))]));
    }

    fn schema_ids_in_headers(&self, producer: &BaseProducer) {
        let id = self.call("POST", "/subjects/headers-value/versions", &json!({ "schema": "\"int\"" }))["id"].as_u64().unwrap();
        let id = [&[0][..], &(id as u32).to_be_bytes()].concat();
        let headers = OwnedHeaders::new().insert(Header { key: "__value_schema_id", value: Some(&id) });
        producer.send(BaseRecord::<(), _>::to("headers").payload(&[2_u8]).headers(headers)).unwrap();
        producer.send(BaseRecord::<(), _>::to("headers").payload(&[&id[..], &[4]].concat())).unwrap();
        producer.flush(TIMEOUT).unwrap();

        let table = |name: &str| {
            format!(
                "CREATE TABLE {name} (n INT, h MAP<STRING, BYTES> METADATA FROM 'headers')
                 WITH (${{topic}}'{name}', ${{bounded}}, 'format' = 'avro-confluent', 'avro-confluent.url' = '${{url}}');"
            )
        };
        self.run(&format!("{} {} INSERT INTO forwarded SELECT * FROM headers", table("headers"), table("forwarded"))).unwrap();

        let rows = self.run(&format!("{} SELECT n FROM forwarded", table("forwarded")));
        assert_eq!(rows.unwrap(), net([1, 2].map(|n| (1, json!({ "n": n })))));
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for server in SERVERS {
            _ = self.script(server, "kill");
        }
    }
}

#[test]
fn formats_by_sql() {
    let servers = Servers::start();
    let cases = cases();
    let jobs = std::fs::read_to_string("tests/data/jobs.sql").unwrap();
    let named = jobs
        .split("${topic}'")
        .skip(1)
        .map(|rest| rest.split('\'').next().unwrap())
        .chain(["counted", "copied", "scores", "board", "headers", "forwarded"])
        .map(str::to_owned);
    servers
        .create_topics(&cases.iter().flat_map(|case| [case.name.clone(), format!("{}-copy", case.name)]).chain(named).collect());

    let producer: BaseProducer = servers.config().set("enable.idempotence", "true").create().unwrap();
    for case in &cases {
        servers.check(case, &producer);
    }
    servers.call("PUT", "/config", &json!({ "compatibility": "BACKWARD" }));

    for job in jobs.split("\n\n").skip(1) {
        let (sql, expected) = job.trim().split_once("--> ").unwrap_or((job, "[]"));
        match (servers.run(sql), serde_json::from_str::<Vec<Value>>(expected)) {
            (rows, Ok(expected)) => assert_eq!(rows.unwrap(), net(expected.into_iter().map(|row| (1, row)))),
            (error, Err(_)) => {
                let told = error.unwrap_err().to_string();
                let (code, text) = expected.split_once(' ').unwrap();
                assert!(told.starts_with(code) && told.contains(text), "{told}");
            }
        }
    }

    servers.kills();
    servers.keys_keep_their_schema();
    servers.schema_ids_in_headers(&producer);
}

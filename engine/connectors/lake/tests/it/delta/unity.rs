//! Tables in a mock of Unity Catalog, which also plays an object store that denies everything.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::table::{KEYED, PLAIN, Table, assert_fails, builder, pairs, result, run, until};

const INSERT: &str = "INSERT INTO t VALUES (1, 'new')";
const READ: &str = "CREATE MATERIALIZED VIEW result AS SELECT * FROM t";

struct Unity {
    url: String,
    entry: Mutex<Option<Value>>,
    requests: Mutex<String>,
}

impl Unity {
    fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let unity = Arc::new(Self { url, entry: Mutex::default(), requests: Mutex::default() });
        let server = unity.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                _ = server.answer(&stream.unwrap());
            }
        });

        unity
    }

    fn answer(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let mut request = String::new();
        while reader.read_line(&mut request)? > "\r\n".len() {}

        let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        reader.take(length.unwrap_or(0)).read_to_string(&mut request)?;
        self.requests.lock().unwrap().push_str(&request);

        let keys = json!({
            "aws_temp_credentials": {"access_key_id": "for-s3", "secret_access_key": "s", "session_token": "t"},
            "azure_user_delegation_sas": {"sas_token": "sig=for-azure"},
            "gcp_oauth_token": {"oauth_token": "for-gcs"},
        });

        let (status, body) = match (request.split(' ').nth(1).unwrap_or_default(), self.entry.lock().unwrap().clone()) {
            ("/oidc/v1/token", _) if request.contains("client_secret=secret&scope=all-apis") => {
                (200, json!({"access_token": "good"}))
            }
            _ if !request.contains("Bearer good") => (403, json!({})),
            ("/api/2.1/unity-catalog/tables/main.shop.t", Some(entry)) => (200, entry),
            ("/api/2.1/unity-catalog/temporary-table-credentials", _) => (200, keys),
            _ => (404, json!({"error_code": "TABLE_DOES_NOT_EXIST"})),
        };
        write!(stream, "HTTP/1.1 {status} \r\nConnection: close\r\n\r\n{body}")
    }

    fn register(&self, kind: &str, location: &str) {
        let entry = json!({"table_id": "7", "table_type": kind, "data_source_format": "DELTA", "storage_location": location});
        *self.entry.lock().unwrap() = Some(entry);
    }

    fn job(&self, options: &str, statement: &str) -> String {
        format!(
            "CREATE TABLE t {KEYED} WITH (connector = 'delta', 'catalog-type' = 'unity', 'catalog-table' = 'main.shop.t',
               credential = 'me:secret', uri = '{0}', 's3.endpoint' = '{0}', 'gcs.service.host' = '{0}', 'adls.endpoint' = '{0}'
               {options}); {statement}",
            self.url
        )
    }
}

#[test]
fn only_external_tables_are_written_and_a_replaced_one_is_noticed() {
    let unity = Unity::start();
    let [table, other] = ["", ""].map(Table::new);
    table.insert(KEYED, "(1, 'old'), (2, 'old')").unwrap();
    other.insert(PLAIN, "(3, 'other')").unwrap();
    assert_fails(run(&unity.job("", INSERT)), "TR-3300", "creating a table in Unity Catalog");
    unity.register("MANAGED", &table.path);
    assert_fails(run(&unity.job("", INSERT)), "TR-3300", "managed table");
    assert_eq!(result(&run(&unity.job("", READ)).unwrap()), pairs([(1, "old"), (2, "old")]));
    unity.register("EXTERNAL", &format!("file://{}", table.path));
    assert_fails(run(&unity.job(", 'sink.schema-evolution' = 'true'", INSERT)), "TR-3003", "old columns");
    run(&unity.job("", INSERT)).unwrap();

    let follower = builder(&unity.job(", mode = 'streaming', 'updateCheckIntervalMillis' = '10'", READ)).start().unwrap();
    until(&follower, || result(&follower) == pairs([(1, "new"), (2, "old")]));
    unity.register("EXTERNAL", &other.path);
    assert_fails(follower.wait().map_err(Into::into), "TR-3301", "dropped and created again");
}

#[test]
fn each_cloud_gets_the_catalogs_keys() {
    for (location, statement, expected) in [
        ("s3://b/t", INSERT, ["\"READ_WRITE\"", "Credential=for-s3/"]),
        ("gs://b/t", READ, ["\"READ\"", "Bearer for-gcs"]),
        ("abfss://b@a.dfs.core.windows.net/t", READ, ["\"READ\"", "sig=for-azure"]),
    ] {
        let unity = Unity::start();
        unity.register("EXTERNAL", location);
        assert_fails(run(&unity.job("", statement)), "TR-300", "403");
        let requests = unity.requests.lock().unwrap();
        assert!(expected.iter().all(|text| requests.contains(text)), "{requests}");
    }
}

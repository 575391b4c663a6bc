//! Tables on S3.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

use serde_json::json;

use super::peer::{peer, service};
use super::table::{KEYED, PLAIN, Table, assert_fails, pairs};

/// Runs the server until its input closes, however the test ends.
const SERVE: &str = r#"export TIDERACE_E2E_DIST=${TIDERACE_E2E_DIST:-${XDG_CACHE_HOME:-$HOME/.cache}/tiderace-e2e/dist}
    export TIDERACE_E2E_HOME=$(mktemp -d) TIDERACE_S3_PORT=$1
    trap '' INT PIPE; "$0" start >/dev/null </dev/null && echo ready && cat; "$0" kill; rm -r "$TIDERACE_E2E_HOME""#;

fn on_s3(endpoint: &str) -> Table {
    let mut table = Table::new(&format!(
        ", 's3.endpoint' = '{endpoint}', 's3.access-key' = 'tiderace', 's3.secret-key' = 'tiderace-secret',
         'auto-compaction' = 'false', 'delta.checkpointInterval' = '2'"
    ));
    table.path = "s3://tiderace/lake/table".to_owned();
    table
}

#[test]
fn upserts_alternate_with_a_foreign_writer() {
    let Some((peer, script)) = peer().zip(service("s3")) else { return };
    let mut ports = (0..1000).map(|n| (13_000 + (std::process::id() + n) % 1000).to_string());
    let port = ports.find(|port| TcpListener::bind(format!("127.0.0.1:{port}")).is_ok()).unwrap();
    let mut server =
        Command::new("bash").args(["-c", SERVE, &script, &port]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    assert!(BufReader::new(server.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap() == "ready"));

    let endpoint = format!("http://127.0.0.1:{port}");
    let table = on_s3(&endpoint);
    let columns = format!("{KEYED} PARTITIONED BY (v)");
    peer.call("use_s3", json!([endpoint]));
    table.insert(&columns, "(1, 'a/b %41+ü'), (2, 'a/b %41+ü')").unwrap();
    table.insert(&columns, "(1, 'c')").unwrap();
    peer.call("append", json!([table.path, pairs([(3, "d: e%"), (4, "d: e%")])]));
    table.insert(&columns, "(3, 'c')").unwrap();
    table.assert_rows(peer, PLAIN, &pairs([(1, "c"), (2, "a/b %41+ü"), (3, "c"), (4, "d: e%")]));
    server.wait().unwrap();
}

/// Answers like an empty bucket that accepts every write.
fn accept_everything(stream: &TcpStream) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    let head: Vec<_> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.read_exact(&mut vec![0; length.unwrap_or(0)])?;

    let (status, body) = match head.first().and_then(|line| line.split_once(' ')) {
        Some(("GET", target)) if target.contains("list-type") => (200, "<ListBucketResult></ListBucketResult>"),
        Some(("GET" | "HEAD", _)) => (404, ""),
        _ => (200, "<DeleteResult><Deleted><Key>probe</Key></Deleted></DeleteResult>"),
    };

    write!(
        reader.get_mut(),
        "HTTP/1.1 {status} \r\nETag: \"1\"\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

#[test]
fn a_store_that_ignores_conditions_is_refused() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let table = on_s3(&format!("http://{}", listener.local_addr().unwrap()));
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            _ = accept_everything(&stream.unwrap());
        }
    });
    assert_fails(table.insert(PLAIN, "(1, 'a')"), "TR-3300", "If-None-Match");
}

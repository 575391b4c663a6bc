//! One Python process for all tests. It also owns the servers, and stops them when its input ends.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::{LazyLock, Mutex};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

static PEER: LazyLock<Option<Mutex<Child>>> = LazyLock::new(|| {
    let script = |name| Command::new(format!("{}/../../../e2e/services/{name}.sh", env!("CARGO_MANIFEST_DIR")));
    for name in ["lake-tools", "s3", "iceberg-rest"] {
        match script(name).arg("available").status().unwrap().code() {
            Some(77) => return None,
            code => assert_eq!(code, Some(0), "{name} is missing"),
        }
    }

    let arguments = ["python", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/iceberg/peer.py")];
    Some(Mutex::new(
        script("lake-tools")
            .args(arguments)
            .env("POLARS_ICEBERG_PLANNER", "pyiceberg")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    ))
});

pub fn is_available() -> bool {
    PEER.is_some()
}

/// Calls a function of `peer.py`.
#[track_caller]
pub fn call<T: DeserializeOwned>(function: &str, arguments: &Value) -> T {
    let mut peer = PEER.as_ref().unwrap().lock().unwrap();
    let mut line = String::new();
    writeln!(peer.stdin.as_mut().unwrap(), "{}", json!([function, arguments])).unwrap();
    BufReader::new(peer.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    drop(peer);

    match serde_json::from_str::<Result<T, String>>(&line).unwrap() {
        Ok(value) => value,
        Err(trace) => panic!("{function}{arguments}: {trace}"),
    }
}

/// `peer!(function(arguments) -> Type)`
macro_rules! peer {
    ($($function:ident).+($($argument:expr),*)) => { peer!($($function).+($($argument),*) -> ()) };
    ($($function:ident).+($($argument:expr),*) -> $result:ty) => {
        crate::iceberg::peer::call::<$result>(&[$(stringify!($function)),+].join("."), &serde_json::json!([$($argument),*]))
    };
}

macro_rules! skip_without_peer {
    () => {
        if !crate::iceberg::peer::is_available() {
            return;
        }
    };
}

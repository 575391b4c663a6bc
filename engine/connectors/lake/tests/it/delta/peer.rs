//! Calls the functions of `peer.py`. All tests share one process, since its imports are slow.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::{LazyLock, Mutex};

use serde_json::{Value, json};

pub struct Peer(Mutex<Child>);

/// A script of `e2e/services`; `None` on a machine that cannot install it.
pub fn service(name: &str) -> Option<String> {
    let script = format!("{}/../../../e2e/services/{name}.sh", env!("CARGO_MANIFEST_DIR"));
    (Command::new(&script).arg("available").status().unwrap().code() != Some(77)).then_some(script)
}

pub fn peer() -> Option<&'static Peer> {
    static PEER: LazyLock<Option<Peer>> = LazyLock::new(|| {
        let mut command = Command::new(service("lake-tools")?);
        command.args(["python", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/delta/peer.py")]);
        Some(Peer(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap().into()))
    });
    PEER.as_ref()
}

impl Peer {
    #[track_caller]
    pub fn call(&self, function: &str, arguments: Value) -> Value {
        let mut line = String::new();
        {
            let mut child = self.0.lock().unwrap();
            writeln!(child.stdin.as_mut().unwrap(), "{}", json!([function, arguments])).unwrap();
            BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        }
        let answer: Result<Value, String> = serde_json::from_str(&line).unwrap();
        answer.unwrap_or_else(|error| panic!("{function}{arguments}: {error}"))
    }
}

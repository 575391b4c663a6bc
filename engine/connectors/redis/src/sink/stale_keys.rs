//! Finds the keys with a table's prefix that a resynchronization hasn't written.

use std::hash::{BuildHasher, RandomState};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::JobRun;

use super::change;
use super::ledger::Batch;
use super::settings::Settings;
use crate::client::{Attempt, Commands, Connection, Fault, array};
use crate::key::RESERVED_PREFIX;

/// The hashes of about this many rows are in memory. More rows take several passes over the database.
const PASS_ROWS_MAX: u64 = 8 << 20;
const SCAN_COUNT: &str = "1000";

/// Whether the keys with this prefix can be taken for the table's own: `user` would also match `users:1`.
pub(super) fn is_namespace(prefix: &str) -> bool {
    prefix.ends_with(|last: char| !last.is_alphanumeric())
}

/// Matches the keys with this prefix.
pub(super) fn pattern(prefix: &str) -> String {
    prefix.chars().flat_map(|character| ['\\', character]).chain(['*']).collect()
}

/// Refuses a prefix that another sink of the job may write to.
pub(super) fn check_prefix(settings: &Settings, run: &JobRun) -> Result<()> {
    let target = settings.layout.target();
    let mut others = run.sink_targets.iter().flatten().filter(|other| **other != target);
    let begins = |long: &str, short: &str| short.strip_suffix('\'').is_some_and(|short| long.starts_with(short));
    let Some(other) = others.find(|other| begins(other, &target) || begins(&target, other)) else { return Ok(()) };
    Err(Diagnostic::new(Code::Unsupported, format!("cannot resynchronize {target}: it overlaps the job's {other}"))
        .hint("withdraw the request, and choose prefixes of which none begins with another"))
}

/// Passes commands that delete them to `apply`. The batch has this many `rows`.
pub(super) fn delete(
    connection: &mut Connection,
    prefix: &str,
    batch: &Batch<'_>,
    rows: u64,
    mut apply: impl FnMut(&mut Connection, Commands) -> Attempt<()>,
) -> Attempt<()> {
    let hasher = RandomState::new();
    let passes = rows.div_ceil(PASS_ROWS_MAX).max(1);
    let pattern = pattern(prefix);
    for pass in 0..passes {
        let hash = |key: &[u8]| Some(hasher.hash_one(key)).filter(|hash| hash % passes == pass);
        let mut written = Vec::new();
        (batch.records)(&mut |record| change::key(record).map(|key| written.extend(hash(key))))?;
        written.sort_unstable();

        let mut cursor = "0".to_owned();
        loop {
            let reply = array(connection.call(&["SCAN", &cursor, "MATCH", &pattern, "COUNT", SCAN_COUNT])?)?;
            let [next, redis::Value::Array(keys)] = &reply[..] else { return Err(Fault::protocol()) };
            let mut commands = Commands::default();
            for key in keys {
                let redis::Value::BulkString(key) = key else { return Err(Fault::protocol()) };
                let is_stale = hash(key).is_some_and(|hash| written.binary_search(&hash).is_err());
                if is_stale && !key.starts_with(RESERVED_PREFIX.as_bytes()) {
                    commands.push::<&[u8]>(&[b"DEL", key]);
                }
            }

            if commands.count > 0 {
                apply(connection, commands)?;
            }
            crate::client::text(next).ok_or_else(Fault::protocol)?.clone_into(&mut cursor);
            if cursor == "0" {
                break;
            }
        }
    }

    Ok(())
}

//! The sink's own keys, and the transaction that depends on them.
//!
//! ```text
//! __tiderace:commit:<checkpoints' ID>:<table>:<prefix>   owner, last complete batch, begun batch, its applied rows
//! __tiderace:fence:<job>:<prefix>                        series, run, token
//! __tiderace:stamp:<lineage>:<prefix>                    the stamp of the last update
//! ```

use std::fmt;

use redis::Value;
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connect::WriteStamp;

use super::settings::Settings;
use crate::client::{Attempt, Commands, Connection, Fault, array, checked, text};
use crate::key::RESERVED_PREFIX;

/// How far a table's output has been applied. A batch is numbered by its checkpoint, or else counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Commit {
    /// The token of the run that may write.
    pub(super) owner: u64,
    pub(super) complete: u64,
    pub(super) begun: u64,
    pub(super) applied_rows: u64,
}

/// The run that may write, among all revisions of a job; see [`tiderace_connect::connect::Generation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fence {
    pub(super) series: u64,
    pub(super) run: u64,
    pub(super) token: u64,
}

impl fmt::Display for Commit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.owner, self.complete, self.begun, self.applied_rows)
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.series, self.run, self.token)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Markers {
    pub(super) commit: Option<Commit>,
    pub(super) fence: Option<Fence>,
    pub(super) stamp: Option<WriteStamp>,
}

#[derive(Clone)]
pub(super) struct MarkerKeys {
    pub(super) commit: String,
    pub(super) fence: String,
    pub(super) stamp: String,
}

impl Settings {
    pub(super) fn commit_key(&self, job: &str) -> String {
        format!("{RESERVED_PREFIX}commit:{job}:{}:{}", self.name, self.layout.prefix)
    }

    /// Has no table name, so that a renamed table fences its earlier runs.
    pub(super) fn fence_key(&self, job: &str) -> String {
        format!("{RESERVED_PREFIX}fence:{job}:{}", self.layout.prefix)
    }

    pub(super) fn stamp_key(&self, lineage: &str) -> String {
        format!("{RESERVED_PREFIX}stamp:{lineage}:{}", self.layout.prefix)
    }
}

impl MarkerKeys {
    /// Reads the markers. The next [`Self::write`] fails if one has changed since, however late it reaches the server.
    pub(super) fn watch(&self, connection: &mut Connection) -> Attempt<Markers> {
        let mut commands = Commands::default();
        commands.push(&["UNWATCH"]);
        commands.push(&["WATCH", &self.commit, &self.fence, &self.stamp]);
        commands.push(&["MGET", &self.commit, &self.fence, &self.stamp]);

        let values = array(connection.execute(&commands)?.pop().unwrap_or_default())?;
        let [commit, fence, stamp] = &values[..] else { return Err(Fault::protocol()) };

        Ok(Markers {
            commit: parse_commit(&self.commit, commit)?,
            fence: parse(&self.fence, fence, numbers)?.map(|[series, run, token]| Fence { series, run, token }),
            stamp: parse(&self.stamp, stamp, WriteStamp::parse)?,
        })
    }

    /// Runs `commands` and stores the markers, atomically. Returns `false` if a watched marker has changed.
    pub(super) fn write(&self, connection: &mut Connection, mut commands: Commands, markers: Markers) -> Attempt<bool> {
        // Not pipelined: after a rejected MULTI the commands would run unfenced.
        connection.call(&["MULTI"])?;
        if let Some(commit) = &markers.commit {
            commands.push(&["SET", &self.commit, &commit.to_string()]);
        }

        if let Some(fence) = &markers.fence {
            commands.push(&["SET", &self.fence, &fence.to_string()]);
        }

        if let Some(stamp) = &markers.stamp {
            commands.push(&["SET", &self.stamp, &stamp.to_string()]);
        }
        commands.push(&["EXEC"]);

        match connection.execute(&commands)?.pop().unwrap_or_default() {
            Value::Nil => Ok(false),
            replies => array(replies)?.into_iter().try_for_each(|reply| checked(reply).map(drop)).map(|()| true),
        }
    }
}

pub(super) fn read_commit(connection: &mut Connection, key: &str) -> Attempt<Option<Commit>> {
    parse_commit(key, &connection.call(&["GET", key])?)
}

pub(super) fn read_stamp(connection: &mut Connection, key: &str) -> Attempt<Option<WriteStamp>> {
    parse(key, &connection.call(&["GET", key])?, WriteStamp::parse)
}

fn parse_commit(key: &str, value: &Value) -> Attempt<Option<Commit>> {
    Ok(parse(key, value, numbers)?.map(|[owner, complete, begun, applied_rows]| Commit { owner, complete, begun, applied_rows }))
}

fn numbers<const N: usize>(text: &str) -> Option<[u64; N]> {
    text.splitn(N, ' ').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok()
}

fn parse<T>(key: &str, value: &Value, parser: fn(&str) -> Option<T>) -> Attempt<Option<T>> {
    match text(value).and_then(parser) {
        None if *value != Value::Nil => Err(Diagnostic::new(Code::CommitMismatch, format!("cannot parse Redis key '{key}'"))
            .hint(format!("restore or delete it; other programs must not write keys that begin with '{RESERVED_PREFIX}'"))
            .into()),
        parsed => Ok(parsed),
    }
}

//! A run's right to write a table, and its record of what Redis must have.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::exactly_once::{self, History, Record, Refusal, Rival, Stage, Verdict};
use tiderace_connect::connect::{ACCEPT_LOSS, JobRun, WriteStamp};

use super::markers::{Commit, Fence, MarkerKeys, Markers};
use super::settings::Settings;
use super::{change, history, stale_keys};
use crate::client::{Attempt, Commands, Connection, Fault};

/// A transaction blocks all other clients, so it ends with the row that reaches one of these limits.
pub(super) const TRANSACTION_ROWS_MAX: usize = 1024;
pub(super) const TRANSACTION_BYTES_MAX: usize = 1 << 20;
/// A claim is repeated when a write of the earlier run interrupts it.
const CLAIM_ATTEMPTS_MAX: usize = 1000;

/// Changes that are published together.
pub(super) struct Batch<'a> {
    pub(super) number: u64,
    pub(super) stamp: Option<WriteStamp>,
    /// Whether the table's other keys are deleted.
    pub(super) replaces_rows: bool,
    /// Visits the records, in the same order each time.
    pub(super) records: &'a dyn Fn(&mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()>,
}

#[derive(Clone)]
pub(super) struct Ledger {
    settings: Arc<Settings>,
    pub(super) keys: MarkerKeys,
    token: u64,
    /// Otherwise each run counts its batches from 1.
    has_checkpoints: bool,
    fence: Option<Fence>,
    /// What the claim replaced. A deposed run never claims again, so these only return if Redis loses the claim.
    replaced: Markers,
    /// The last batch that can't be sent again.
    pub(super) confirmed: u64,
}

impl Ledger {
    /// `sent` is the last checkpoint that the outbox has published.
    pub(super) fn new(settings: &Arc<Settings>, run: &JobRun, sent: u64) -> Self {
        let generation = run.generation();
        let token = generation.map_or_else(|| RandomState::new().hash_one(0), |generation| generation.token);
        let job = generation.map_or_else(|| format!("{token:x}"), |generation| generation.job.clone());
        let id = run.checkpoints.as_ref().map_or(job.as_str(), |checkpoints| &checkpoints.job);
        let lineage = run.write_history().map_or(id, |history| history.job());

        // A job without a UID is known by its checkpoints, whose ID changes with a rewind.
        let fence = settings.fence_key(if job == id { lineage } else { &job });
        Self {
            settings: settings.clone(),
            keys: MarkerKeys { commit: settings.commit_key(id), fence, stamp: settings.stamp_key(lineage) },
            token,
            has_checkpoints: run.checkpoints.is_some(),
            fence: generation.filter(|_| settings.is_fenced).map(|of| Fence { series: of.series, run: of.run, token }),
            replaced: Markers::default(),
            confirmed: sent,
        }
    }

    /// The same run's ledger for the output that another revision has left; `commit` is that revision's record.
    pub(super) fn of_revision(&self, job: &str, commit: Commit) -> Self {
        let mut ledger = self.clone();
        ledger.keys.commit = self.settings.commit_key(job);
        ledger.replaced.commit = Some(commit);
        ledger.confirmed = commit.complete;
        ledger
    }

    /// Fences all earlier runs. A refusal changes nothing, so a job that is still running is spared.
    pub(super) fn claim(&mut self, connection: &mut Connection, run: &JobRun) -> Attempt<()> {
        for _ in 0..CLAIM_ATTEMPTS_MAX {
            let found = self.keys.watch(connection)?;
            if self
                .fence
                .zip(found.fence)
                .is_some_and(|(own, other)| own.series != 0 && own.series == other.series && own.run < other.run)
            {
                return Err(superseded(&self.keys.fence));
            }

            if run.is_resync() {
                // What Redis has lost is written again. Its record stays behind until then, in case the request is withdrawn.
                self.confirmed = self.confirmed.min(found.commit.map_or(0, |commit| commit.complete));
            }

            let commit = Some(self.resume_from(found.commit, run)?);
            history::check(connection, &self.settings, run)?;
            let stamp = found.stamp.or(run.write_history().map(|history| history.origin()));
            if self.keys.write(connection, Commands::default(), Markers { commit, fence: self.fence, stamp })? {
                self.replaced = found;
                return Ok(());
            }
        }

        Err(interrupted())
    }

    fn resume_from(&self, found: Option<Commit>, run: &JobRun) -> Attempt<Commit> {
        let version = run.checkpoints.as_ref().map_or(0, |checkpoints| checkpoints.version);
        let history = History { sent: self.confirmed, newest: version, stage: Stage::at_start(run) };
        let (commit, _) = self.decide(found.filter(|_| self.has_checkpoints), None, history, version)?;
        Ok(commit)
    }

    /// Fails if another run has taken over, or Redis has lost rows.
    pub(super) fn verify(&self, connection: &mut Connection) -> Attempt<()> {
        let (found, commit, _) = self.watch(connection, self.confirmed)?;
        if found.commit == Some(commit) && (self.fence.is_none() || found.fence == self.fence) {
            return Ok(());
        }
        self.write(connection, found, Commands::default(), commit, None)
    }

    /// Applies the rows of a batch that Redis doesn't have yet, so that a retry never takes a key back to an older value.
    pub(super) fn apply(&self, connection: &mut Connection, batch: &Batch<'_>) -> Attempt<()> {
        let (mut found, start, verdict) = self.watch(connection, batch.number)?;
        if verdict == Verdict::Skip {
            // WAIT only covers the writes of its own connection.
            return self.write(connection, found, Commands::default(), start, None);
        }

        let applied_rows = if start.begun == batch.number { start.applied_rows } else { 0 };
        let mut commit = Commit { begun: batch.number, applied_rows, ..start };
        let mut rows = 0;
        let mut commands = Commands::default();
        let mut add = |record: &[u8]| -> Attempt<()> {
            if rows >= commit.applied_rows + TRANSACTION_ROWS_MAX as u64 || commands.bytes.len() >= TRANSACTION_BYTES_MAX {
                commit.applied_rows = rows;
                self.write(connection, found, std::mem::take(&mut commands), commit, batch.stamp)?;
                found = self.watch(connection, batch.number)?.0;
                if found.commit != Some(commit) {
                    return Err(interrupted());
                }
            }
            rows += 1;
            if rows > applied_rows { Ok(change::append(record, &mut commands)?) } else { Ok(()) }
        };

        // The visitor can only return a diagnostic, which doesn't say whether to retry.
        let mut added = Ok(());
        let visited = (batch.records)(&mut |record| {
            added = add(record);
            if added.is_ok() { Ok(()) } else { Err(Diagnostic::new(Code::Internal, "a row was not written")) }
        });
        added?;
        visited?;

        if batch.replaces_rows {
            commit.applied_rows = rows;
            let mut apply = |connection: &mut Connection, commands| {
                self.write(connection, found, commands, commit, batch.stamp)?;
                found = self.watch(connection, batch.number)?.0;
                if found.commit == Some(commit) { Ok(()) } else { Err(interrupted()) }
            };
            apply(connection, std::mem::take(&mut commands))?;
            stale_keys::delete(connection, &self.settings.layout.prefix, batch, rows, apply)?;
        }

        self.write(connection, found, commands, self.completed(batch.number), batch.stamp)
    }

    /// Returns the markers as they are, the commit record to continue from, and the verdict on batch `number`.
    fn watch(&self, connection: &mut Connection, number: u64) -> Attempt<(Markers, Commit, Verdict)> {
        let found = self.keys.watch(connection)?;
        let is_successor = |token: u64, predecessor: Option<u64>| token != self.token && Some(token) != predecessor;
        if self.fence.and(found.fence).is_some_and(|fence| is_successor(fence.token, self.replaced.fence.map(|old| old.token))) {
            return Err(superseded(&self.keys.fence));
        }

        let is_taken = found.commit.is_some_and(|commit| is_successor(commit.owner, self.replaced.commit.map(|old| old.owner)));
        let commit = found.commit.filter(|commit| self.has_checkpoints || commit.owner == self.token || is_taken);

        // The claim has found the record no newer than the job, and nobody else has written it since.
        let history = History { sent: self.confirmed, newest: u64::MAX, stage: Stage::Unclaimed };
        let (commit, verdict) = self.decide(commit, is_taken.then_some(Rival::Process), history, number)?;
        Ok((found, commit, verdict))
    }

    fn write(
        &self,
        connection: &mut Connection,
        found: Markers,
        commands: Commands,
        commit: Commit,
        stamp: Option<WriteStamp>,
    ) -> Attempt<()> {
        // Tables with one prefix share the fence and the stamp, so needless writes would interrupt each other's transactions.
        let fence = self.fence.filter(|_| self.fence != found.fence);
        let stamp = stamp.filter(|_| stamp > found.stamp);
        let markers = Markers { commit: Some(commit), fence, stamp };
        if self.keys.write(connection, commands, markers)? {
            Ok(())
        } else {
            self.watch(connection, commit.begun).and(Err(interrupted()))
        }
    }

    fn completed(&self, number: u64) -> Commit {
        Commit { owner: self.token, complete: number, begun: number, applied_rows: 0 }
    }

    /// Returns the commit record to continue from, and the verdict on batch `number`.
    fn decide(&self, found: Option<Commit>, rival: Option<Rival>, history: History, number: u64) -> Attempt<(Commit, Verdict)> {
        let record = found.map(|commit| Record { complete: commit.complete, begun: commit.begun, rival });
        let refusal = match exactly_once::decide(record, history, number) {
            Ok(verdict) => {
                let commit = found.unwrap_or_else(|| self.completed(self.confirmed));
                return Ok((Commit { owner: self.token, ..commit }, verdict));
            }
            Err(refusal) => refusal,
        };

        let place = format!("key '{}' of {}", self.keys.commit, self.settings.server);
        match refusal {
            Refusal::TakenOver(_) => Err(refusal.diagnose(Code::SinkFenced, place).into()),
            Refusal::OldCopy { .. } => Err(refusal.diagnose(Code::CommitMismatch, place).into()),
            Refusal::LostCommit { .. } => {
                self.accept_loss(refusal.diagnose(Code::CommitMismatch, place))?;
                self.decide(Some(self.completed(self.confirmed)), None, History { newest: u64::MAX, ..history }, number)
            }
        }
    }

    fn accept_loss(&self, loss: Diagnostic) -> Result<()> {
        if self.settings.allows_loss || self.settings.accepted_loss == Some(self.confirmed) {
            tracing::warn!(sink = self.settings.name, code = %loss.code, "{}", loss.message);
            return Ok(());
        }

        Err(loss.hint(format!(
            "write the keys again with `tiderace resync`, or delete them and run the job without its state; or, to continue with \
             missing or outdated keys, set '{ACCEPT_LOSS}' = '{}'",
            self.confirmed
        )))
    }
}

fn superseded(key: &str) -> Fault {
    Diagnostic::new(Code::SinkFenced, format!("another run has taken over Redis key '{key}'"))
        .hint("run only one instance of the job; if all its volumes were restored from a backup, delete its fence key")
        .into()
}

fn interrupted() -> Fault {
    Fault::Unavailable("the sink's commit record changed during a transaction".to_owned())
}

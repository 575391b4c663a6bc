//! Exactly-once sinks of one job that write to one database. They commit in one transaction, so that readers see all tables as of
//! one checkpoint, and foreign keys between them hold.
//!
//! The runtime hands each version to all sinks, one after the other, before the next. The last member of a group commits for all.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{HeldPieces, RunCheckpoints};

use super::block::Target;
use super::known_table::KnownTable;
use super::ledger::Ledger;
use super::ordered;
use super::refusals::Handling;
use super::sink::Settings;
use super::stamps::Stamps;
use crate::connection::{Connection, literal};
use crate::fault::PgResult;

/// The running sinks of this process. Sinks are planned one by one, so this is where they find each other.
static MEMBERS: Mutex<Vec<Weak<Member>>> = Mutex::new(Vec::new());

/// A sink that has claimed its row of the commit table.
pub struct Member {
    pub settings: Arc<Settings>,
    pub ledger: Ledger,
    pub refusals: Handling,
    pub stamps: Option<Stamps>,
    pub known: Option<Arc<KnownTable>>,
    /// See [`ordered::may_stage`].
    pub may_stage: bool,
    /// The job's unique name and its checkpoint directory.
    job: (String, Option<PathBuf>),
    pub target: Target,
    /// The other tables that the target refers to.
    parents: Vec<String>,
    /// The version and pieces that wait for the other members.
    pending: Mutex<Option<(u64, Vec<String>)>>,
    held: HeldPieces,
}

/// Members whose tables are linked by foreign keys, with their pieces of one checkpoint; referenced tables first.
pub type Linked = Vec<(Arc<Member>, Vec<String>)>;

/// What tells a sink that its table is not as it has left it.
pub struct TargetChecks {
    pub stamps: Option<Stamps>,
    pub known: Option<Arc<KnownTable>>,
}

impl Member {
    /// Registers a sink until the result is dropped.
    pub fn join(
        connection: &mut Connection,
        settings: &Arc<Settings>,
        target: &Target,
        checkpoints: &RunCheckpoints,
        ledger: Ledger,
        refusals: Handling,
        checks: TargetChecks,
    ) -> PgResult<Arc<Self>> {
        let TargetChecks { stamps, known } = checks;
        let table = &target.table;
        let parents = connection.rows::<1>(&format!(
            "SELECT DISTINCT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_constraint JOIN pg_class c ON c.oid = confrelid \
             WHERE contype = 'f' AND conrelid = {}::regclass AND confrelid <> conrelid",
            literal(table)
        ))?;

        let member = Arc::new(Self {
            settings: settings.clone(),
            ledger,
            refusals,
            stamps,
            known,
            may_stage: ordered::may_stage(connection, table)?,
            job: (checkpoints.job.clone(), checkpoints.folder.parent().map(PathBuf::from)),
            target: target.clone(),
            parents: parents.into_iter().flatten().collect(),
            pending: Mutex::default(),
            held: HeldPieces::default(),
        });
        let mut members = MEMBERS.lock().unwrap_or_else(PoisonError::into_inner);

        // A sink of an earlier run may not have been dropped yet.
        let is_replaced = |old: &Self| old.settings.name == settings.name && old.job == member.job;
        members.retain(|old| old.upgrade().is_some_and(|old| !is_replaced(&old)));
        members.push(Arc::downgrade(&member));
        Ok(member)
    }

    /// Notes this sink's pieces. Returns the group once all its members have theirs; the caller then commits for all.
    pub fn offer(self: &Arc<Self>, version: u64, pieces: &[String]) -> Result<Option<Vec<Linked>>> {
        self.held.release_with(pieces);
        self.check_committed()?;
        *self.pending() = Some((version, pieces.to_vec()));
        if self.has_peer(|other| other.pending().as_ref().is_none_or(|(of, _)| *of != version)) {
            return Ok(None);
        }

        let with_pieces = |member: Arc<Self>| {
            let pieces = member.pending().take().map(|(_, pieces)| pieces).unwrap_or_default();
            (member, pieces)
        };
        Ok(Some(linked(self.group()).into_iter().map(|members| members.into_iter().map(with_pieces).collect()).collect()))
    }

    /// Whether the pieces wait for a later checkpoint. All members of a group give the same answer.
    pub fn holds_back(self: &Arc<Self>, pieces: &[String]) -> Result<bool> {
        let allows_partial_commits = |member: &Self| member.settings.delivery.allows_partial_commits;
        if allows_partial_commits(self) || self.has_peer(allows_partial_commits) {
            return Ok(false);
        }
        self.held.hold(&self.settings.name, pieces).map(|()| true)
    }

    /// Removes what earlier runs wrote after the checkpoint.
    pub fn remove_uncommitted(&self) -> Result<()> {
        self.check_committed()?;
        self.ledger.outbox.clear_except(&self.held.pieces())
    }

    /// Fails if the last checkpoint still waits for another member, as its rows would be lost.
    fn check_committed(&self) -> Result<()> {
        let Some((version, _)) = *self.pending() else { return Ok(()) };
        let message = format!("checkpoint {version} was not passed to all sinks that commit together with {}", self.target.table);
        Err(Diagnostic::new(Code::Internal, message))
    }

    fn pending(&self) -> MutexGuard<'_, Option<(u64, Vec<String>)>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn group(self: &Arc<Self>) -> Vec<Arc<Self>> {
        let mut others: Vec<_> =
            MEMBERS.lock().unwrap_or_else(PoisonError::into_inner).iter().filter_map(Weak::upgrade).collect();
        others.retain(|other| self.is_peer(other));
        others.push(self.clone());
        others
    }

    /// Begins with the sinks that get a version last.
    fn has_peer(&self, is_wanted: impl Fn(&Self) -> bool) -> bool {
        let members = MEMBERS.lock().unwrap_or_else(PoisonError::into_inner);
        members.iter().rev().filter_map(Weak::upgrade).any(|other| is_wanted(&other) && self.is_peer(&other))
    }

    fn is_peer(&self, other: &Self) -> bool {
        other.job == self.job
            && other.settings.name != self.settings.name
            && other.settings.server.is_same_login(&self.settings.server)
    }

    pub fn has_parents(&self) -> bool {
        !self.parents.is_empty()
    }

    fn refers_to(&self, other: &Self) -> bool {
        self.parents.contains(&other.target.table)
    }
}

/// Splits a group into sets of tables that foreign keys link.
fn linked(mut rest: Vec<Arc<Member>>) -> Vec<Vec<Arc<Member>>> {
    let mut sets = Vec::new();
    while !rest.is_empty() {
        let mut set = vec![rest.remove(0)];
        while let Some(at) = rest.iter().position(|a| set.iter().any(|b| a.refers_to(b) || b.refers_to(a))) {
            set.push(rest.remove(at));
        }

        let mut sorted = Vec::new();
        while !set.is_empty() {
            // In a cycle any table may come first.
            let root = set.iter().position(|a| !set.iter().any(|b| a.refers_to(b)));
            sorted.push(set.remove(root.unwrap_or(0)));
        }
        sets.push(sorted);
    }

    // A sink that skips rows makes deferred constraints immediate for the rest of the transaction.
    sets.sort_by_key(|set| set.iter().any(|member| member.refusals.rule.policy.is_lenient()));
    sets
}

//! What a sink checks and records in each transaction, so that its rows count once and the target is what it has left.
//!
//! | record | of | value |
//! |---|---|---|
//! | `checkpoint` | an exactly-once sink | the last checkpoint whose rows the table has, and the run that may add the next |
//! | `commits` | an at-least-once sink | how many transactions it has committed |
//! | `owner` | a table | the series, number and token of the run that may write |
//! | `stamp` | a table of updates | the [`WriteStamp`] of the last write |
//! | `rows` | a table of updates | when it was created, a hash of its greatest key, and when that was read |
//! | `sample` | a table of updates | see [`Sample`] |
//! | `writer` | a table, without a job | see [`SoleWriter`] |

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::earlier_rows::{FoundTarget, SoleWriter};
use tiderace_connect::connect::exactly_once::{self, History, Record, Rival, Stage, Verdict};
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::refusals::Refused;
use tiderace_connect::connect::{
    ACCEPT_LOSS, HeldPieces, JobRun, KnownTarget, RunCheckpoints, SinkCapabilities, TargetIdentity, WriteHistory, WriteStamp,
};
use tiderace_connect::table_files;

use super::apply::{Applied, Changes, note_fault};
use super::changes::{Batch, Layout};
use super::evolution;
use super::records::{self, CommitRecord};
use super::sample::Sample;
use super::session::Session;
use super::sink::Settings;
use super::target::Target;
use super::url::TableName;
use crate::client::{Attempt, Connection, Fault};

/// Holds the count of commits at the last checkpoint, and the record that has it.
const COMMITS_FILE: &str = "commits-1";
/// A start doesn't wait for a server that is away, but outlasts deadlocks and an earlier run's rollback.
const START_RETRIES: u64 = 5;
/// In place of a hash, for an empty table.
const NO_ROWS: &str = "-";

/// The checkpoints of one job that an exactly-once sink has published.
pub struct Published {
    pub outbox: Outbox,
    record: CommitRecord,
    /// The checkpoint that the run resumes from.
    resumed: u64,
}

impl Published {
    pub fn record(settings: &Settings, job: &str) -> CommitRecord {
        CommitRecord::new(&settings.commit_table, job, &settings.name, "checkpoint")
    }

    fn new(settings: &Settings, checkpoints: &RunCheckpoints) -> Result<Self> {
        let outbox = Outbox::open(&checkpoints.folder)?;
        let record = Self::record(settings, &checkpoints.job);
        Ok(Self { outbox, record, resumed: checkpoints.version })
    }

    /// `run` is `None` for the checkpoints of another revision.
    fn claim(&self, connection: &mut Connection, token: u64, run: Option<&JobRun>) -> Attempt<()> {
        let sent = self.outbox.sent()?;
        let found = self.record.lock(connection)?.map(|[checkpoint, _]: [u64; 2]| checkpoint);
        self.decide(found.map(Record::at), run.map_or(Stage::Unclaimed, Stage::at_start), sent, self.resumed)?;
        self.record.store(connection, &format!("{} {token}", found.unwrap_or(0).max(sent.min(self.resumed))))
    }

    /// Records checkpoint `version`, and returns whether its rows are still to be written.
    fn advance(&self, connection: &mut Connection, token: u64, version: u64) -> Attempt<bool> {
        let found = self.record.lock(connection)?.map(|[checkpoint, owner]: [u64; 2]| Record {
            rival: (owner != token).then_some(Rival::Process),
            ..Record::at(checkpoint)
        });

        let is_new = self.decide(found, Stage::Claimed, self.outbox.sent()?, version)? == Verdict::Apply;
        if is_new {
            self.record.store(connection, &format!("{version} {token}"))?;
        }
        Ok(is_new)
    }

    fn decide(&self, found: Option<Record>, stage: Stage, sent: u64, version: u64) -> Result<Verdict> {
        // A start repeats the last two commits, so the database may have the one after this.
        let history = History { sent, newest: version.max(self.resumed), stage };
        exactly_once::decide(found, history, version).map_err(|refusal| refusal.diagnose(Code::CommitMismatch, &self.record))
    }
}

/// The transactions of an at-least-once sink. Their count shows whether one whose answer was lost has committed, and whether the
/// database has lost some.
struct Commits {
    record: CommitRecord,
    confirmed: AtomicU64,
    /// `None` without checkpoints.
    folder: Option<PathBuf>,
    /// The count in [`COMMITS_FILE`].
    stored: Mutex<Option<u64>>,
}

impl Commits {
    /// Commits after the checkpoint may be missing, since the job repeats them.
    fn claim(&self, connection: &mut Connection, settings: &Settings, is_resumed: bool) -> Attempt<()> {
        let [found] = self.record.lock(connection)?.unwrap_or([0]);
        let text =
            self.folder.as_ref().filter(|_| is_resumed).map(|folder| table_files::read(folder, COMMITS_FILE)).transpose()?;

        let stored = text.flatten().and_then(|text| text.strip_suffix(&format!(" {}", self.record))?.parse().ok()).unwrap_or(0);
        if found < stored {
            let error = Self::loss(settings, stored - found);
            if settings.delivery.accepted_loss != Some(stored.to_string()) {
                let hint = format!(
                    "fill an empty table with a new checkpoint directory; or to go on without those rows, set '{ACCEPT_LOSS}' = '{stored}'"
                );
                return Err(error.hint(hint).into());
            }
            tracing::warn!(code = %error.code, "{}", error.message);
        }

        // The count skips the accepted loss, so that a later one has another name.
        let count = if found < stored { stored + 1 } else { found };
        self.confirmed.store(count, Ordering::Relaxed);
        self.record.store(connection, &count.to_string())
    }

    /// Counts the transaction, and returns the count and whether its rows are still to be written.
    fn advance(&self, connection: &mut Connection, settings: &Settings) -> Attempt<(u64, bool)> {
        let [found] = self.record.lock(connection)?.unwrap_or([0]);
        let confirmed = self.confirmed.load(Ordering::Relaxed);
        if found < confirmed {
            let hint = "restart the job, which writes the rows since its last checkpoint again";
            return Err(Self::loss(settings, confirmed - found).hint(hint).into());
        }
        self.record.store(connection, &(confirmed + 1).to_string()).map(|()| (confirmed + 1, found == confirmed))
    }

    fn loss(Settings { table, .. }: &Settings, lost: u64) -> Diagnostic {
        let message = format!(
            "table {table} has lost rows: the database lacks {lost} of the job's commits, as after a restore or a failover"
        );
        Diagnostic::new(Code::CommitMismatch, message)
    }
}

/// A sink in a run, on the worker that writes.
pub struct Ledger {
    settings: Arc<Settings>,
    pub session: Arc<Session>,
    pub target: Target,
    pub published: Option<Published>,
    commits: Option<Commits>,
    owner: Option<CommitRecord>,
    stamps: Option<(CommitRecord, Arc<WriteHistory>)>,
    rows: Option<(CommitRecord, KnownTarget)>,
    sample: Option<Sample>,
    /// The version and pieces that wait for the session's other sinks.
    pending: Mutex<Option<(u64, Vec<String>)>>,
    held: HeldPieces,
}

/// One sink's rows of a checkpoint.
struct Load<'a> {
    ledger: &'a Ledger,
    published: &'a Published,
    pieces: &'a [String],
    stamp: Option<WriteStamp>,
}

impl Ledger {
    /// Checks the target and fences earlier runs. A start that fails leaves a running job alone.
    pub fn claim(settings: &Arc<Settings>, run: &JobRun) -> Result<Arc<Self>> {
        let Settings { address, table, commit_table, schema, key, delivery, .. } = &**settings;
        let session = Session::of(run, &address.server);
        let published = settings.checkpoints(run).map(|checkpoints| Published::new(settings, checkpoints)).transpose()?;
        let generation = run.generation().filter(|_| published.is_some() || delivery.keeps_records);
        let history = run.write_history().filter(|_| generation.is_some() && !key.is_empty());
        let name = table.to_string();
        let label = format!("table {table}");

        let owner = generation.map(|generation| CommitRecord::new(commit_table, &generation.job, &name, "owner"));
        if settings.evolves_schema && session.persist(0, |connection| evolution::prepare(connection, settings, run))? {
            // Ends the transaction of an earlier run, which would block the statement.
            session.persist(START_RETRIES, |connection| {
                session.transact(
                    connection,
                    |connection| check_order(owner.as_ref(), run, connection, CommitRecord::peek),
                    |_| Ok(()),
                )
            })?;
            evolution::alter(&session, settings, run)?;
        }

        let target = session.persist(0, |connection| Target::read(connection, table, schema, key))?;
        // No identity of a table outlasts an `ALTER TABLE`, so the record `rows` stands in.
        let identity = TargetIdentity { id: String::new(), server: String::new(), storage: String::new(), partitions: 0 };

        // A parent's delete may cascade before the job's own deletes arrive.
        let known = match history.filter(|_| published.is_some() || target.parents.is_empty()) {
            Some(_) => KnownTarget::load(run, &label, &identity, delivery.accepted_loss.as_deref())?,
            None => None,
        };
        let this = Arc::new(Self {
            commits: generation.filter(|_| published.is_none()).map(|generation| Commits {
                record: CommitRecord::new(commit_table, &generation.job, &format!("{} {table}", settings.name), "commits"),
                confirmed: AtomicU64::new(0),
                folder: run.checkpoints.as_ref().map(|checkpoints| checkpoints.folder.clone()),
                stored: Mutex::default(),
            }),
            owner,
            stamps: history
                .filter(|_| delivery.keeps_records && (published.is_none() || run.has_updates()))
                .map(|history| (CommitRecord::new(commit_table, history.job(), &name, "stamp"), history.clone())),
            sample: history
                .filter(|_| known.is_some())
                .map(|history| Sample::new(CommitRecord::new(commit_table, history.job(), &name, "sample"))),
            rows: history.map(|history| CommitRecord::new(commit_table, history.job(), &name, "rows")).zip(known),
            settings: settings.clone(),
            session,
            target,
            published,
            pending: Mutex::default(),
            held: HeldPieces::default(),
        });

        this.session.persist(START_RETRIES, |connection| {
            if generation.is_some() || this.published.is_some() {
                records::create(connection, commit_table)?;
            }
            let check_run = |connection: &mut Connection| check_order(this.owner.as_ref(), run, connection, CommitRecord::peek);
            this.session.transact(connection, check_run, |connection| this.take_over(connection, run))
        })?;

        if this.published.is_some() {
            lock(&this.session.members).push(Arc::downgrade(&this));
        }

        this.store_commits().map(|()| this)
    }

    fn take_over(&self, connection: &mut Connection, run: &JobRun) -> Attempt<()> {
        let token = self.session.token;
        let is_resumed = run.checkpoints.as_ref().is_some_and(|checkpoints| checkpoints.version > 0);
        check_order(self.owner.as_ref(), run, connection, CommitRecord::lock)?;
        if let Some((record, generation)) = self.owner.as_ref().zip(run.generation()) {
            record.store(connection, &format!("{} {} {token}", generation.series, generation.run))?;
        }

        let created = self.target.open(connection)?;
        if run.has_updates() {
            connection.execute(&format!("DELETE FROM {} WHERE FALSE", self.target.name))?;
        }
        self.review_earlier_rows(connection, run)?;

        self.published.as_ref().map_or(Ok(()), |published| published.claim(connection, token, Some(run)))?;
        self.commits.as_ref().map_or(Ok(()), |commits| commits.claim(connection, &self.settings, is_resumed))?;
        self.check_history(connection, run)?;

        // A job without state writes all its rows again.
        let is_intact = is_resumed && self.check_rows(connection, &created)?;
        if let Some(sample) = self.sample.as_ref().filter(|_| !is_intact || run.is_resync()) {
            sample.clear(connection)?;
        }

        self.note(connection, &created, self.stamps.as_ref().map(|(_, history)| history.origin()))
    }

    fn review_earlier_rows(&self, connection: &mut Connection, run: &JobRun) -> Attempt<()> {
        let Settings { name, table, commit_table, .. } = &*self.settings;
        let keeps_other_rows = run.has_updates() && !run.is_resync();
        let is_filled =
            keeps_other_rows && !evolution::has_written(&self.settings, run)? && self.target.has_row(connection, None)?;

        // Without an owner, the user may lack the commit table.
        let record = self.owner.as_ref().map(|_| CommitRecord::of_writer(commit_table, table));
        let writer = record.as_ref().map_or(Ok(None), |record| record.lock(connection))?.map(SoleWriter::from_numbers);
        let found = FoundTarget { sink: name, target: &format!("table {}", self.target.name), is_filled, writer };
        let Some((record, new)) = record.zip(found.review(run)) else { return Ok(()) };
        let [new, none] = [new, SoleWriter::NONE].map(|writer| writer.numbers().map(|number| number.to_string()).join(" "));
        if writer.is_some() { record.store(connection, &new) } else { record.create(connection, &new, &none) }
    }

    fn check_owner(
        &self,
        connection: &mut Connection,
        read: impl Fn(&CommitRecord, &mut Connection) -> Attempt<Option<[u64; 3]>>,
    ) -> Attempt<()> {
        let Some(record) = &self.owner else { return Ok(()) };
        if read(record, connection)?.is_some_and(|[.., token]| token != self.session.token) {
            Err(superseded(record))
        } else {
            Ok(())
        }
    }

    /// Fails with TR-3203 if the table has rows that the volume doesn't account for.
    fn check_history(&self, connection: &mut Connection, run: &JobRun) -> Attempt<()> {
        let Settings { table, commit_table, key, delivery, .. } = &*self.settings;
        let is_checked = self.owner.is_some() && delivery.keeps_records && !key.is_empty();
        let Some(history) = run.write_history().filter(|_| is_checked) else { return Ok(()) };
        let label = format!("table {table}");

        let mut is_stamped = false;
        for job in history.jobs() {
            if let Some(stamp) = read_stamp(connection, &CommitRecord::new(commit_table, job, &table.to_string(), "stamp"))? {
                history.check(job, stamp, &label)?;
                is_stamped = true;
            }
        }

        if run.has_updates() && !is_stamped && history.is_set_back() && self.target.has_row(connection, None)? {
            history.check_unstamped(&label)?;
        }

        Ok(())
    }

    /// Fails with TR-3274 if the table was emptied, or was created again and lacks its greatest key or the last writes. Returns
    /// `false` if such a loss is accepted.
    fn check_rows(&self, connection: &mut Connection, created: &str) -> Attempt<bool> {
        let Some(((record, known), sample)) = self.rows.as_ref().zip(self.sample.as_ref()) else { return Ok(true) };
        let Some([was_created, hash, id]) = record.lock::<String, 3>(connection)? else { return Ok(true) };

        let is_same = was_created == created;
        let evidence = if hash != NO_ROWS && !self.target.has_row(connection, (!is_same).then_some(&hash))? {
            if is_same { "it was emptied" } else { "it was emptied or created again" }
        } else if !is_same && sample.differs(connection, &self.target)? {
            "it was created again without the job's last changes, as from an older dump"
        } else {
            return Ok(true);
        };
        known.report_loss(&id, evidence)?;
        Ok(false)
    }

    /// Precedes the rows of a transaction. Returns when the table was created.
    fn before_write(&self, connection: &mut Connection) -> Attempt<String> {
        let created = self.target.open(connection)?;
        self.check_rows(connection, &created)?;
        self.rows.as_ref().map_or(Ok(()), |(_, known)| known.note_write())?;
        Ok(created)
    }

    /// Follows the rows of a transaction.
    fn after_write(
        &self,
        connection: &mut Connection,
        created: &str,
        stamp: Option<WriteStamp>,
        applied: &Applied,
    ) -> Attempt<()> {
        if let Some(sample) = &self.sample {
            sample.note(connection, &self.target, &applied.last_keys)?;
        }
        self.note(connection, created, stamp)
    }

    fn note(&self, connection: &mut Connection, created: &str, stamp: Option<WriteStamp>) -> Attempt<()> {
        if let Some(((record, _), stamp)) = self.stamps.as_ref().zip(stamp)
            && read_stamp(connection, record)? < Some(stamp)
        {
            record.store(connection, &stamp.to_string())?;
        }

        let Some((record, _)) = &self.rows else { return Ok(()) };
        let hash = self.target.last_key(connection)?;
        let [now] = connection.row("SELECT floor(unix_timestamp(now(3)) * 1000)")?;
        record.store(connection, &format!("{created} {} {now}", hash.as_deref().unwrap_or(NO_ROWS)))
    }

    /// Writes rows of an at-least-once sink.
    pub fn write(&self, layout: &Layout, batch: &Batch) -> Result<Refused> {
        let work = |connection: &mut Connection| {
            self.check_owner(connection, CommitRecord::lock)?;
            let (count, is_new) =
                self.commits.as_ref().map_or(Ok((0, true)), |commits| commits.advance(connection, &self.settings))?;
            if !is_new {
                return Ok((count, Refused::default()));
            }

            let created = self.before_write(connection)?;
            let mut changes = Changes::new(connection)?;
            changes.add(0, &self.settings.refusals, layout, batch)?;

            let applied = &changes.finish(1)?[0];
            self.after_write(connection, &created, self.stamps.as_ref().and_then(|(_, history)| history.latest()), applied)?;
            Ok((count, applied.refused.clone()))
        };

        let refused = self.session.persist(self.settings.delivery.retries_max, |connection| {
            let (count, refused) =
                self.session.transact(connection, |connection| self.check_owner(connection, CommitRecord::peek), work)?;
            if let Some(commits) = &self.commits {
                commits.confirmed.store(count, Ordering::Relaxed);
            }
            Ok(refused)
        })?;
        self.settings.note_sent(batch.rows(), &refused);
        Ok(refused)
    }

    /// Call it before a checkpoint.
    pub fn store_commits(&self) -> Result<()> {
        let Some(Commits { record, confirmed, folder: Some(folder), stored }) = &self.commits else { return Ok(()) };
        let mut stored = lock(stored);
        let count = confirmed.load(Ordering::Relaxed);
        if *stored != Some(count) {
            table_files::write(folder, COMMITS_FILE, &format!("{count} {record}"))?;
            *stored = Some(count);
        }
        Ok(())
    }

    /// The runtime hands each version to all sinks, one after the other, before the next. The last sink of the session commits for
    /// all, so that readers see all tables as of one checkpoint, and foreign keys between them hold.
    pub fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        self.held.release_with(pieces);
        self.check_committed()?;
        *lock(&self.pending) = Some((version, pieces.to_vec()));
        let is_ready = |member: Arc<Self>| lock(&member.pending).as_ref().is_some_and(|(of, _)| *of == version);

        // Begins with the sinks that get a version last.
        if !lock(&self.session.members).iter().rev().filter_map(Weak::upgrade).all(is_ready) {
            return Ok(());
        }

        let mut rest = self.members();
        let mut sorted = Vec::new();
        while !rest.is_empty() {
            // In a cycle any table may come first.
            let is_left = |parent: &TableName| rest.iter().any(|other| other.target.name == *parent);
            let root = rest.iter().position(|child| !child.target.parents.iter().any(is_left));
            let member = rest.remove(root.unwrap_or(0));
            let pieces = lock(&member.pending).take().map(|(_, pieces)| pieces).filter(|pieces| !pieces.is_empty());
            sorted.extend(pieces.map(|pieces| (member, pieces)));
        }

        let loads = sorted.iter().filter_map(|(ledger, pieces)| {
            let stamp = ledger.stamps.as_ref().map(|(_, history)| history.published(version));
            Some(Load { ledger, published: ledger.published.as_ref()?, pieces, stamp })
        });
        self.publish(version, &Vec::from_iter(loads), false)
    }

    /// Publishes what another revision of the job has left.
    pub fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        let label = format!("table {}", self.target.name);
        let stamp = self.stamps.as_ref().map(|(_, history)| history.left_by(&earlier.job, &label)).transpose()?;
        let published = &Published::new(&self.settings, earlier)?;
        self.publish(earlier.version, &[Load { ledger: self, published, pieces, stamp }], true)
    }

    /// Applies a checkpoint's rows in one transaction, unless the database has them.
    fn publish(&self, version: u64, loads: &[Load<'_>], needs_claim: bool) -> Result<()> {
        if loads.is_empty() {
            return Ok(());
        }

        let work = |connection: &mut Connection| {
            let mut new = Vec::new();
            for (at, load) in loads.iter().enumerate() {
                load.ledger.check_owner(connection, CommitRecord::lock)?;
                if needs_claim {
                    load.published.claim(connection, self.session.token, None)?;
                }
                if load.published.advance(connection, self.session.token, version)? {
                    let created = load.ledger.before_write(connection);
                    new.push((at, load, created.inspect_err(|fault| note_fault(&load.ledger.settings.refusals, fault))?));
                }
            }

            let mut changes = Changes::new(connection)?;
            for (at, Load { ledger, published, pieces, .. }, _) in &new {
                if SinkCapabilities::is_replacement(pieces) {
                    changes.delete_others(*at, &ledger.target, &published.outbox, pieces)?;
                }
                changes.add_pieces(*at, &ledger.settings.refusals, &published.outbox, pieces)?;
            }

            let applied = changes.finish(loads.len())?;
            for (at, load, created) in &new {
                load.ledger.after_write(connection, created, load.stamp, &applied[*at])?;
                load.ledger.settings.refusals.store(&load.pieces.concat(), &applied[*at].refused)?;
            }
            Ok(applied)
        };

        let applied = self.session.persist(self.settings.delivery.retries_max, |connection| {
            self.session.transact(connection, |connection| self.check_owner(connection, CommitRecord::peek), work)
        })?;

        loads.iter().zip(applied).try_for_each(|(load, applied)| {
            load.ledger.settings.note_sent(Outbox::records(load.pieces), &applied.refused);
            load.published.outbox.note_sent(version, load.pieces)
        })
    }

    /// Whether the pieces wait for a later checkpoint. All sinks of the session give the same answer.
    pub fn holds_back(&self, pieces: &[String]) -> Result<bool> {
        if self.published.is_none() || self.members().iter().any(|member| member.settings.delivery.allows_partial_commits) {
            return Ok(false);
        }
        self.held.hold(&self.settings.name, pieces).map(|()| true)
    }

    /// Removes what earlier runs wrote after the checkpoint.
    pub fn remove_uncommitted(&self) -> Result<()> {
        self.check_committed()?;
        self.published.as_ref().map_or(Ok(()), |published| published.outbox.clear_except(&self.held.pieces()))
    }

    /// Fails if the last checkpoint still waits for another sink, as its rows would be lost.
    fn check_committed(&self) -> Result<()> {
        let Some((version, _)) = *lock(&self.pending) else { return Ok(()) };
        Err(Diagnostic::internal(format!(
            "checkpoint {version} was not passed to all sinks that commit together with {}",
            self.target.name
        )))
    }

    fn members(&self) -> Vec<Arc<Self>> {
        lock(&self.session.members).iter().filter_map(Weak::upgrade).collect()
    }
}

/// Of several workers, a lower run gives up.
fn check_order(
    owner: Option<&CommitRecord>,
    run: &JobRun,
    connection: &mut Connection,
    read: impl Fn(&CommitRecord, &mut Connection) -> Attempt<Option<[u64; 3]>>,
) -> Attempt<()> {
    let Some((record, own)) = owner.zip(run.generation()) else { return Ok(()) };
    let is_later = |[series, number, _]: [u64; 3]| series != 0 && series == own.series && number > own.run;
    if read(record, connection)?.is_some_and(is_later) { Err(superseded(record)) } else { Ok(()) }
}

fn read_stamp(connection: &mut Connection, record: &CommitRecord) -> Attempt<Option<WriteStamp>> {
    let words = record.lock::<String, 4>(connection)?;
    words.map(|words| WriteStamp::parse(&words.join(" ")).ok_or(Fault::Malformed("stamp"))).transpose()
}

fn superseded(record: &CommitRecord) -> Fault {
    let error = Diagnostic::new(Code::SinkFenced, format!("a later run has taken over {record}"));
    error.hint("run only one instance of the job; if all its volumes were restored from a backup, delete that row").into()
}

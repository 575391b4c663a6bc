//! The sink: one [`Writer`] per core, and a [`Sender`], [`Transactions`] or a [`Committer`] per table and worker.

mod committer;
mod deliveries;
mod fence;
mod intent;
mod key_schema;
mod known_log;
mod known_topic;
mod latest;
mod limits;
mod marker;
mod output_record;
mod polled_producer;
mod queue;
mod resync;
mod sender;
mod stale_keys;
mod stamps;
mod transactions;
mod witness;
mod writer;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};

use arrow::datatypes::SchemaRef;

use crate::client::{Closing, at_start};
use crate::connect::offline::{self, OfflineOutbox, OpenWriter};
use crate::connect::outbox::Outbox;
use crate::connect::refusals::{Policy, Refusals};
use crate::connect::{
    ACCEPT_LOSS, ChangelogMode, CommitRecovery, ConnectorStatus, CoreInit, HeldPieces, JobRun, KnownTarget, PARTIAL_COMMITS,
    PlannedSink, RunCheckpoints, SinkCapabilities, SinkRef, SinkWriter, TableSpec, TwoPhaseCommit,
};
use crate::error::{Code, Diagnostic, Result};
use crate::layout::Layout;
use crate::login::{Login, Properties};
use crate::options::{self, FENCING, GUARANTEES, Kind, ON_UNKNOWN_COMMIT, REJECT_OR_SKIP};
use crate::{internal, lock, table_files};
use committer::{Address, Committer, OnUnknown};
use deliveries::Deliveries;
use fence::Fence;
use key_schema::KeySchema;
use known_topic::KnownTopic;
use latest::Latest;
use limits::Limits;
use resync::{Announcement, Resync};
use sender::{Purpose, Sender};
use stamps::Stamps;
use transactions::Transactions;
use witness::{Isolation, Witness};
use writer::{Target, WritePlan, Writer};

/// librdkafka's default.
const LINGER_MS: u64 = 5;

pub fn plan(table: &TableSpec<'_>, kind: Kind) -> Result<SinkRef> {
    let options = table.options;
    options::check(options, kind, "scan.")?;
    if options.text("topic-pattern").is_some() {
        return Err(options.invalid("topic-pattern", "applies only to sources; a sink requires 'topic'"));
    }

    let Ok([topic]) = <[String; 1]>::try_from(options::topics(options)?) else {
        return Err(options
            .invalid("topic", "must be a single name for a sink")
            .hint("create a table and an INSERT for each topic"));
    };

    let properties = Properties::read(options)?;
    let layout = Layout::read(table, kind)?;
    let has_old_name = kind == Kind::Plain && options.text("sink.delivery-guarantee").is_none();
    let guarantee = options.choice(if has_old_name { "sink.semantic" } else { "sink.delivery-guarantee" }, GUARANTEES)?;
    let is_exactly_once = guarantee == Some("exactly-once");

    let takes = match kind {
        Kind::Upsert => ChangelogMode::Upsert,
        Kind::Plain if layout.value.format.spec.is_append_only => ChangelogMode::Append,
        Kind::Plain => ChangelogMode::Retract,
    };

    // Appended records replace nothing, so late ones are only duplicates, and none is corrected later.
    let has_updates = takes != ChangelogMode::Append;
    let is_fenced = options.bool(FENCING)?.unwrap_or(true) && has_updates;
    let has_whole_commits = !options.bool(PARTIAL_COMMITS)?.unwrap_or(false) && has_updates;

    // A resynchronization needs transactions, which the brokers of an unfenced sink may lack.
    let replaces_rows = has_whole_commits && kind == Kind::Upsert && (is_exactly_once || is_fenced);
    let delivery = match guarantee {
        Some("exactly-once") => "exactly once, after each checkpoint",
        Some("none") => "at least once, which 'none' gives, too",
        _ => "at least once",
    };

    Ok(Arc::new(KafkaSink {
        notes: [vec![delivery.to_owned()], layout.notes()].concat(),
        skips_invalid_timestamps: options.choice("sink.on-invalid-timestamp", REJECT_OR_SKIP)? == Some("skip"),
        key_is_primary: has_primary_key_as_key(table, &layout),
        skips_too_large: options.choice("sink.on-too-large", REJECT_OR_SKIP)? == Some("skip"),
        refusals: Arc::new(Refusals::new(Policy::of(options))),
        table: table.name.to_owned(),
        plan: Arc::new(WritePlan::new(table, &layout, kind, &topic)?),
        takes,
        places_by_core: has_updates && options.text("sink.partitioner").is_some_and(|name| name.eq_ignore_ascii_case("fixed")),
        is_exactly_once,
        prefix: options.text("sink.transactional-id-prefix").unwrap_or("tiderace").to_owned(),
        is_fenced,
        may_hold_back: has_whole_commits && is_exactly_once || replaces_rows,
        replaces_rows,
        on_unknown: match options.choice("sink.on-unknown-commit", ON_UNKNOWN_COMMIT)? {
            Some("send-again") => OnUnknown::SendAgain,
            Some("was-sent") => OnUnknown::WasSent,
            _ => OnUnknown::Fail,
        },
        accepted_loss: options.text(ACCEPT_LOSS).map(str::to_owned),
        topic,
        properties,
        known: Mutex::default(),
        leftovers: Mutex::default(),
        session: Mutex::default(),
        delivery: Mutex::default(),
    }))
}

/// Whether a record's key is the table's primary key; `None` if records have no key.
fn has_primary_key_as_key(table: &TableSpec<'_>, layout: &Layout) -> Option<bool> {
    let key: BTreeSet<_> = layout.key.as_ref()?.columns.iter().map(|column| column.name()).collect();
    Some(key == table.primary_key.iter().map(|at| table.schema.field(*at).name()).collect())
}

/// Records that the topic would reject for one cause, if the table says to drop them.
struct Skipped {
    cause: &'static str,
    is_allowed: bool,
    records: AtomicU64,
}

impl Skipped {
    fn new(cause: &'static str, is_allowed: bool) -> Self {
        Self { cause, is_allowed, records: 0.into() }
    }

    fn add(&self, topic: &str, records: u64) {
        if records > 0 && self.records.fetch_add(records, Relaxed) == 0 {
            tracing::warn!(topic, cause = self.cause, "dropping and counting records that the topic would reject");
        }
    }

    fn count(&self) -> Option<(&'static str, u64)> {
        self.is_allowed.then(|| (self.cause, self.records.load(Relaxed)))
    }
}

/// State shared by all parts of a sink in one run.
pub struct Session {
    run: JobRun,
    login: Arc<Login>,
    limits: Limits,
    plan: Arc<WritePlan>,
    key_schema: KeySchema,
    /// A topic of updates, and how many of its partitions have keys.
    key_partitions: OnceLock<(String, i32)>,
    /// To that topic, since it was last checked.
    deliveries: Arc<Deliveries>,
    too_large: Skipped,
    invalid_timestamps: Skipped,
    /// For the records that the topic has come to reject while they were in the outbox.
    refusals: Arc<Refusals>,
    /// Records accepted by writers but not yet by the broker.
    unsent: AtomicU64,
    waits_for: Mutex<Option<String>>,
    held: HeldPieces,
    announcement: Announcement,
    closing: Closing,
}

impl Session {
    /// How long records wait for others to share their request, unless the table says.
    fn default_linger_ms(&self) -> u64 {
        if self.run.prefers_latency { 0 } else { LINGER_MS }
    }

    fn check_abort(&self) -> Result<()> {
        if self.run.is_aborted() {
            Err(Diagnostic::new(Code::SinkUnavailable, "the job was aborted while the sink was waiting"))
        } else {
            Ok(())
        }
    }

    fn note_wait(&self, what: Option<String>) {
        *lock(&self.waits_for) = what;
    }
}

#[derive(Clone)]
enum Delivery {
    AtLeastOnce(Arc<Sender>),
    Fenced(Arc<Transactions>),
    ExactlyOnce { outbox: Outbox, address: Address, committer: Arc<Mutex<Committer>> },
}

struct KafkaSink {
    table: String,
    topic: String,
    properties: Properties,
    plan: Arc<WritePlan>,
    takes: ChangelogMode,
    /// Its updates go to the partition of their core.
    places_by_core: bool,
    is_exactly_once: bool,
    /// The prefix of the transactional id.
    prefix: String,
    /// Whether it fences earlier runs even at least once.
    is_fenced: bool,
    may_hold_back: bool,
    replaces_rows: bool,
    /// See [`has_primary_key_as_key`].
    key_is_primary: Option<bool>,
    on_unknown: OnUnknown,
    accepted_loss: Option<String>,
    skips_too_large: bool,
    skips_invalid_timestamps: bool,
    refusals: Arc<Refusals>,
    notes: Vec<String>,
    /// The session of the latest run.
    session: Mutex<Option<Arc<Session>>>,
    /// Set while a job runs.
    delivery: Mutex<Option<Delivery>>,
    known: Mutex<Option<Arc<KnownTopic>>>,
    /// At the start of an at-least-once run, sends what a resynchronization has left in the outbox.
    leftovers: Mutex<Option<Committer>>,
}

impl fmt::Debug for KafkaSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSink").field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl KafkaSink {
    fn running(&self) -> Result<(Arc<Session>, Delivery)> {
        let session = lock(&self.session).clone();
        session.zip(lock(&self.delivery).clone()).ok_or_else(|| internal("a Kafka sink is used outside of a job"))
    }

    fn connect(&self, run: &JobRun) -> Result<Arc<Session>> {
        let login = self.properties.login()?;
        let limits = at_start(run, || Limits::fetch(&login, run, &self.topic))?;
        self.new_session(run, login, limits)
    }

    fn new_session(&self, run: &JobRun, login: Arc<Login>, limits: Limits) -> Result<Arc<Session>> {
        self.refusals.begin(run);
        Ok(Arc::new(Session {
            run: run.clone(),
            limits,
            login,
            plan: self.plan.clone(),
            key_schema: KeySchema::load(run, &self.topic)?,
            key_partitions: OnceLock::new(),
            deliveries: Arc::default(),
            too_large: Skipped::new("too_large", self.skips_too_large),
            invalid_timestamps: Skipped::new("invalid_timestamp", self.skips_invalid_timestamps),
            refusals: self.refusals.clone(),
            unsent: 0.into(),
            waits_for: Mutex::default(),
            held: HeldPieces::default(),
            announcement: Announcement::default(),
            closing: Closing::default(),
        }))
    }

    /// Whether this run publishes with checkpoints.
    fn commits(&self, run: &JobRun) -> bool {
        self.is_exactly_once || run.is_resync()
    }

    /// Where a worker sends its outbox.
    fn address(&self, job: &str, worker: usize) -> Address {
        let Self { prefix, table, .. } = self;
        let id = if worker == 0 { format!("{prefix}-{job}-{table}") } else { format!("{prefix}-{job}-{table}-{worker}") };
        Address { topic: self.topic.clone(), id }
    }

    /// Compaction keeps the last change of each record key. That is the row's current state only if the key identifies the row.
    fn check_compaction(&self, run: &JobRun, core: usize) -> Result<()> {
        let message = format!(
            "topic '{}' is compacted, but 'key.fields' is not the table's primary key, so compaction loses changes of its rows",
            self.topic
        );
        let hint = "set the topic's cleanup.policy to 'delete', or declare a PRIMARY KEY and name its columns in 'key.fields'";

        // A job that has run with this topic keeps running.
        if run.is_new_target() || run.checkpoints.as_ref().is_none_or(|checkpoints| checkpoints.version == 0) {
            return Err(Diagnostic::new(Code::InvalidOption, message).hint(hint));
        }

        if core == 0 {
            tracing::warn!(sink = self.table, hint, "{message}");
        }

        Ok(())
    }

    /// Refuses an older copy of the job's checkpoints. `None` if there are none, or the brokers don't allow the check.
    fn checked_stamps(&self, session: &Arc<Session>) -> Result<Option<Stamps>> {
        let Some(mut stamps) = Stamps::new(session, &self.prefix, &self.topic) else { return Ok(None) };
        match at_start(&session.run, || stamps.check()) {
            Err(error) if error.code == Code::BrokerRefuses => {
                self.check_unstamped(&session.run)?;
                let hint = format!("grant Read on groups that begin with '{}'; or set '{FENCING}' = 'false'", self.prefix);
                let what = format!("a start from a backup or savepoint may leave wrong rows in topic '{}'", self.topic);
                let refusal = Diagnostic::new(Code::SinkNotFenced, format!("{what}: {}", error.message)).hint(hint);
                session.run.report_unfenced(refusal, self.commits(&session.run)).map(|()| None)
            }
            checked => checked.map(|()| Some(stamps)),
        }
    }

    /// Refuses to go back to an earlier state without stamps.
    fn check_unstamped(&self, run: &JobRun) -> Result<()> {
        let history = run.write_history().filter(|_| run.has_updates());
        history.map_or(Ok(()), |history| history.check_unstamped(&format!("topic '{}'", self.topic)))
    }

    /// Like [`Self::checked_stamps`], for an exactly-once sink.
    fn committed_stamps(&self, session: &Arc<Session>, checkpoints: &RunCheckpoints) -> Result<Option<Stamps>> {
        let run = &session.run;
        if !self.is_fenced || !run.has_updates() && !run.is_new_target() {
            return Ok(None);
        }

        match self.checked_stamps(session) {
            Err(error) if error.code == Code::SinkFenced => {
                let witness = Witness::new(session, &self.address(&checkpoints.job, run.worker()));
                let marker = at_start(run, || witness.marker(Isolation::Uncommitted))?;
                // The committer refuses an old copy, which no option overrides.
                if marker.is_some_and(|marker| marker.version > checkpoints.version) { Ok(None) } else { Err(error) }
            }
            checked => Ok(checked?.filter(|_| run.has_updates())),
        }
    }

    fn at_least_once(&self, session: &Arc<Session>) -> Result<Delivery> {
        if let Some(generation) = session.run.generation().filter(|_| self.is_fenced) {
            let mut fence = Fence::new(session, generation, &self.prefix, &self.table, &self.topic);
            match fence.begin()? {
                Ok(sender) => {
                    let stamps = self.checked_stamps(session)?;
                    return Ok(Delivery::Fenced(Arc::new(Transactions::spawn(session, fence, stamps, sender)?)));
                }
                Err(refusal) => {
                    self.check_unstamped(&session.run)?;
                    session.run.report_unfenced(refusal, false)?;
                }
            }
        }

        let sender = at_start(&session.run, || Sender::connect(session, &self.topic, session.limits, Purpose::AtLeastOnce))?;
        Ok(Delivery::AtLeastOnce(Arc::new(sender)))
    }

    fn with_committer(&self, work: impl FnOnce(&mut Committer) -> Result<()>) -> Result<()> {
        match self.running()?.1 {
            Delivery::AtLeastOnce(_) | Delivery::Fenced(_) => lock(&self.leftovers).as_mut().map_or(Ok(()), work),
            Delivery::ExactlyOnce { committer, .. } => work(&mut lock(&committer)),
        }
    }
}

impl PlannedSink for KafkaSink {
    fn target(&self) -> Option<String> {
        Some(format!("topic '{}'", self.topic))
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.rejects_rows = true;
        capabilities.stores_by_key = true;
        capabilities.may_hold_back = self.may_hold_back;
        capabilities.replaces_rows = self.replaces_rows;
        capabilities.is_at_least_once = !self.is_exactly_once;
        capabilities.places_by_core = self.places_by_core.then_some("'sink.partitioner' = 'fixed'");
        capabilities.shared_files = &[key_schema::FILE, KnownTarget::FILE];
        capabilities.two_phase_commit = Some(self);
        capabilities.commit_recovery = Some(self);
        capabilities.may_start_offline = true;
        capabilities.offline_outbox = self.is_exactly_once.then_some(self);
        self.refusals.declare(capabilities);
    }

    fn accepts(&self, mode: ChangelogMode) -> bool {
        mode == ChangelogMode::Append || mode == self.takes
    }

    fn notes(&self) -> Vec<String> {
        self.notes.clone()
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        if self.is_exactly_once && run.checkpoints.is_none() {
            let error =
                Diagnostic::new(Code::InvalidOption, "'exactly-once' requires checkpoints, but the job has none configured");
            return Err(error.hint("enable checkpoints with SET 'checkpoint.directory' = '…'"));
        }

        let session = self.connect(run)?;
        if self.is_exactly_once {
            offline::remember(run, &session.limits)?;
        }

        let known = match &run.checkpoints {
            Some(own) => KnownTopic::open(&session, self.address(&own.job, run.worker()), self.accepted_loss.as_deref())?,
            None => None,
        };
        let committed = run.checkpoints.as_ref().filter(|_| self.commits(run));
        let stamps = committed.map_or(Ok(None), |checkpoints| self.committed_stamps(&session, checkpoints))?;

        // This check spares a job that is still running. The one after the fence decides.
        if self.is_fenced
            && !self.commits(run)
            && run.checkpoints.as_ref().is_some_and(|checkpoints| checkpoints.version > 0)
            && let Some(Err(error)) = Stamps::new(&session, &self.prefix, &self.topic).map(|mut stamps| stamps.check())
            && error.code == Code::SinkFenced
        {
            return Err(error);
        }

        if let Some(generation) = run.generation() {
            let own = Fence::new(&session, generation, &self.prefix, &self.table, &self.topic);
            own.fence_retired(self.is_fenced && !self.commits(run))?;
            // Only a UID links a job to runs of which its volume knows nothing.
            if self.is_fenced && run.checkpoints.as_ref().is_none_or(|own| own.version == 0 && own.job != generation.job) {
                own.fence_other_prefixes(&generation.job)?;
            }
        }

        let delivery = match committed {
            Some(checkpoints) => {
                let address = self.address(&checkpoints.job, run.worker());
                let limits = session.limits;
                let outbox = Outbox::open(&checkpoints.folder)?;
                if run.is_new_target() && outbox.sent()? > checkpoints.version {
                    let message = format!("the outbox in {} belongs to a later checkpoint", checkpoints.folder.display());
                    return Err(Diagnostic::new(Code::SinkFenced, message).hint("restore into an empty checkpoint directory"));
                }

                let mut committer = Committer::new(&session, address.clone(), &checkpoints.folder, limits, self.on_unknown)?;
                committer.stamps = stamps;
                committer.known = known.clone();

                let first_id = self.address(&checkpoints.job, 0).id;
                committer.resync = run.is_resync().then(|| Resync::new(&session, address.clone(), first_id));
                Delivery::ExactlyOnce { outbox, address, committer: Arc::new(Mutex::new(committer)) }
            }
            None => self.at_least_once(&session)?,
        };

        *lock(&self.leftovers) = match &run.checkpoints {
            Some(own) if committed.is_none() && table_files::read(&own.folder, resync::FILE)?.is_some() => {
                let address = self.address(&own.job, run.worker());
                Some(Committer::new(&session, address, &own.folder, session.limits, self.on_unknown)?)
            }
            _ => None,
        };

        *lock(&self.session) = Some(session);
        *lock(&self.delivery) = Some(delivery);
        *lock(&self.known) = known;
        Ok(())
    }

    fn end(&self) {
        *lock(&self.delivery) = None;
        *lock(&self.known) = None;
        *lock(&self.leftovers) = None;
    }

    fn status(&self) -> ConnectorStatus {
        let Some(session) = lock(&self.session).clone() else { return ConnectorStatus::default() };
        let waits_for = lock(&session.waits_for).clone();
        let refused = Some(session.refusals.count()).filter(|(_, count)| *count > 0);
        ConnectorStatus {
            behind: Some(session.unsent.load(Relaxed)),
            waits_for,
            counts: [&session.too_large, &session.invalid_timestamps]
                .into_iter()
                .filter_map(Skipped::count)
                .chain(refused)
                .collect(),
        }
    }

    fn open(&self, init: CoreInit, _schema: SchemaRef, mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        let (session, delivery) = self.running()?;
        if mode == ChangelogMode::Retract && session.limits.needs_key && self.key_is_primary == Some(false) {
            self.check_compaction(&session.run, init.core.0.into())?;
        }

        let target = match delivery {
            Delivery::AtLeastOnce(sender) => Target::Broker { receipts: sender.receipts(), sender, counted: 0 },
            Delivery::Fenced(transactions) => Target::Queue(transactions, Default::default()),
            Delivery::ExactlyOnce { outbox, address, .. } => Target::Outbox(outbox.writer(), address),
        };
        Ok(Box::new(Writer::new(&self.plan, session, target, lock(&self.known).clone(), init.core.0)?))
    }
}

impl TwoPhaseCommit for KafkaSink {
    fn begin_checkpoints(&self, _job: &str, run: u64) -> Result<bool> {
        self.with_committer(|committer| committer.begin_run(run))?;
        Ok(self.commits(&self.running()?.0.run))
    }

    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        let session = self.running()?.0;
        if !self.commits(&session.run) && lock(&self.leftovers).is_none() {
            return match session.run.checkpoints.as_ref().filter(|_| !pieces.is_empty()) {
                Some(own) if Outbox::open(&own.folder)?.sent()? >= version => Ok(()),
                _ => Outbox::refuse_unsent(pieces),
            };
        }

        session.held.release();
        self.with_committer(|committer| committer.commit(version, pieces))
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        Outbox::bytes(pieces)
    }

    fn holds_back(&self, pieces: &[String]) -> Result<bool> {
        let session = self.running()?.0;
        let Some(checkpoints) = session.run.checkpoints.as_ref().filter(|_| self.may_hold_back && self.commits(&session.run))
        else {
            return Ok(false);
        };

        if self.takes == ChangelogMode::Upsert {
            Latest::note_held(&checkpoints.folder, pieces)?;
        }

        session.held.hold(&self.table, pieces).map(|()| true)
    }

    fn remove_uncommitted(&self) -> Result<()> {
        let session = self.running()?.0;
        self.with_committer(|committer| committer.open(&session.held.pieces()))?;
        let Some(own) = session.run.checkpoints.as_ref().filter(|_| !self.is_exactly_once) else { return Ok(()) };

        if session.run.is_resync() {
            table_files::write(&own.folder, resync::FILE, "")?;
        } else if lock(&self.leftovers).take().is_some() {
            table_files::remove(&own.folder, resync::FILE)?;
        }

        Ok(())
    }
}

impl OfflineOutbox for KafkaSink {
    fn offline_writers(&self, run: &JobRun) -> Result<Option<OpenWriter>> {
        let Some((checkpoints, limits)) = run.checkpoints.as_ref().zip(offline::recall(run)?) else { return Ok(None) };
        let session = self.new_session(run, self.properties.login()?, limits)?;
        let outbox = Outbox::open(&checkpoints.folder)?;
        let address = self.address(&checkpoints.job, run.worker());

        Ok(Some(Box::new(move |init, _, _| {
            let target = Target::Outbox(outbox.writer(), address.clone());
            Ok(Box::new(Writer::new(&session.plan, session.clone(), target, None, init.core.0)?))
        })))
    }
}

impl CommitRecovery for KafkaSink {
    fn published_version(&self, run: &JobRun) -> Result<Option<u64>> {
        // An at-least-once sink has markers if it was resynchronized.
        let has_markers = self.is_exactly_once || self.replaces_rows;
        let Some(checkpoints) = run.checkpoints.as_ref().filter(|_| has_markers) else { return Ok(None) };
        let session = self.connect(run)?;
        let mut newest = 0;

        // Every worker writes a marker at its start, so the first one without is beyond the most that the job has had.
        for worker in 0..fence::WORKERS_MAX as usize {
            let witness = Witness::new(&session, &self.address(&checkpoints.job, worker));
            let marker = match at_start(run, || witness.marker(Isolation::Uncommitted)) {
                Err(error) if error.code == Code::BrokerRefuses && !self.is_exactly_once => return Ok(None),
                marker => marker?,
            };
            match marker {
                Some(marker) => newest = newest.max(marker.version),
                None if worker < run.workers() && newest <= checkpoints.version => return Ok(None),
                None => break,
            }
        }

        Ok(Some(newest))
    }

    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        let address = pieces.iter().find_map(|piece| Address::of_piece(piece));
        let Some(address) = address.filter(|_| Outbox::records_in(&earlier.folder, pieces) > 0) else { return Ok(()) };

        let session = self.running()?.0;
        let limits = at_start(&session.run, || Limits::fetch(&session.login, &session.run, &address.topic))?;
        let is_updated = self.is_fenced && session.run.has_updates() && address.topic == self.topic;
        let is_replaced = session.run.is_resync()
            && address.topic == self.topic
            && session.run.checkpoints.as_ref().is_some_and(|own| own.job != earlier.job);

        let mut committer = Committer::new(&session, address, &earlier.folder, limits, self.on_unknown)?;
        if let Some(history) = session.run.write_history().filter(|_| is_updated) {
            committer.left_stamp = Some(history.left_by(&earlier.job, &format!("topic '{}'", self.topic))?);
            committer.stamps = self.checked_stamps(&session)?;
        }

        match committer.commit(earlier.version, pieces) {
            // The marker has gone with a deleted topic, which now gets all rows anyway.
            Err(error) if error.code == Code::UnknownCommit && is_replaced => {
                Outbox::open(&earlier.folder)?.note_sent(earlier.version, pieces)
            }
            committed => committed,
        }
    }
}

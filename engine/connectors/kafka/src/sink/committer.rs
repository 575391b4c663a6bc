//! Sends the outbox exactly once. Each transaction also writes a [`Marker`] as a group's offset, which tells recovery what was
//! sent.
//!
//! Recovery is the same after every failure, in this process or the next: a new producer's `init_transactions` ends what its
//! predecessor left open; then the marker is read. The broker gives the same error to a producer that was fenced and to one whose
//! transaction timed out, so the marker's owner shows whether another process has taken over.
//!
//! A broker may end a transaction on only some of its partitions (KAFKA-20734). On the others the records stay open and share the
//! fate of the producer's next transaction there. So no transaction begins before the last is seen to have ended everywhere.
//! Anything left open is aborted, and its [`Intent`] tells which records to send again.
//!
//! Each worker has its own transactional id, marker and outbox. Their transactions overlap on the topic's partitions, so an open
//! one is usually another worker's.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rdkafka::producer::Producer;
use twox_hash::XxHash3_64;

use super::Session;
use super::intent::{Intent, Spans};
use super::known_topic::KnownTopic;
use super::latest::Latest;
use super::limits::Limits;
use super::marker::Marker;
use super::output_record::OutputRecord;
use super::resync::{Beginning, Resync};
use super::sender::{Purpose, REPORT_AFTER, Receipts, Sender, TIMESTAMP_HINT, TOO_LARGE_HINT, transaction_timeout};
use super::stamps::Stamps;
use super::witness::{Blocker, Ends, Fate, Isolation, Witness};
use crate::client::{REQUEST, RETRY, at_start};
use crate::connect::exactly_once::{self, History, Record, Refusal, Rival, Stage};
use crate::connect::outbox::Outbox;
use crate::connect::refusals::Refused;
use crate::connect::{Rejected, SinkCapabilities, WriteStamp};
use crate::error::{Code, Diagnostic, Result};

/// How often the marker is written without output, as offsets expire.
pub const RENEWAL: Duration = Duration::from_secs(3600);
/// How long an attempt waits for other producers' transactions: the brokers' default of `transaction.max.timeout.ms`.
const OTHER_PRODUCERS_TIMEOUT: Duration = Duration::from_secs(900);
/// How long recovery lets other workers finish their transactions before it suspects one of its own.
const PEER_GRACE: Duration = Duration::from_secs(4);
/// After this many bytes a transaction waits for the broker and checks the clock.
const CHECK_INTERVAL_BYTES: usize = 8 << 20;
/// This many consecutive keyless records go to one partition, to fill batches.
const STICKY_RECORDS: u64 = 512;
/// The most tombstones in one transaction of a resynchronization.
const TOMBSTONES_MAX: u64 = 50_000;

/// `sink.on-unknown-commit`
#[derive(Clone, Copy)]
pub enum OnUnknown {
    Fail,
    SendAgain,
    WasSent,
}

/// An outbox's destination. Stored among the pieces of the manifest, for a later revision of the job with other options.
#[derive(Clone, PartialEq, Eq)]
pub struct Address {
    pub topic: String,
    /// The transactional id, and the group of the marker.
    pub id: String,
}

impl Address {
    pub fn piece(&self) -> String {
        format!("kafka:{}:{}", self.topic, self.id)
    }

    pub fn of_piece(piece: &str) -> Option<Self> {
        let (topic, id) = piece.strip_prefix("kafka:")?.split_once(':')?;
        Some(Self { topic: topic.to_owned(), id: id.to_owned() })
    }
}

/// The output to send.
struct Load<'a> {
    /// According to the outbox, the broker has everything up to this checkpoint.
    sent: u64,
    files: &'a [String],
    /// The marker before the first record of these pieces.
    fresh: Marker,
    version: u64,
    /// Set if they are this worker's share of a resynchronization.
    beginning: Option<Beginning>,
}

/// A transaction that has begun.
struct Transaction {
    intent: Intent,
    receipts: Arc<Receipts>,
    begun: Instant,
    /// Resends the records of an earlier transaction that some partitions lack.
    is_repair: bool,
    too_large: u64,
    invalid_timestamps: u64,
    refused: Refused,
}

pub struct Committer {
    session: Arc<Session>,
    address: Address,
    outbox: Outbox,
    folder: PathBuf,
    limits: Limits,
    on_unknown: OnUnknown,
    witness: Witness,
    owner: u64,
    /// `None` for the outbox of another revision, whose runs are counted separately.
    run: Option<u64>,
    /// The producer of [`Self::begin_run`], until its first use.
    unused: Option<Sender>,
    /// A producer without an open transaction, and the marker that it wrote.
    connected: Option<(Sender, Marker)>,
    /// When this process last wrote the marker.
    marked: Option<Instant>,
    /// The job runs, and can be aborted.
    is_open: bool,
    /// Of the output that is being sent.
    latest: Latest,
    /// `None` unless the records are updates.
    pub stamps: Option<Stamps>,
    /// `None` unless the records are updates.
    pub known: Option<Arc<KnownTopic>>,
    /// The stamp of another revision's output.
    pub left_stamp: Option<WriteStamp>,
    /// Set in a run that resynchronizes the topic.
    pub resync: Option<Resync>,
}

impl Committer {
    pub fn new(session: &Arc<Session>, address: Address, folder: &Path, limits: Limits, on_unknown: OnUnknown) -> Result<Self> {
        Ok(Self {
            session: session.clone(),
            witness: Witness::new(session, &address),
            address,
            outbox: Outbox::open(folder)?,
            folder: folder.to_owned(),
            limits,
            on_unknown,
            owner: RandomState::new().hash_one(0),
            run: None,
            unused: None,
            connected: None,
            marked: None,
            is_open: false,
            latest: Latest::default(),
            stamps: None,
            known: None,
            left_stamp: None,
            resync: None,
        })
    }

    /// With several workers, ends the transaction that an earlier run of this one left open. All do so before any sends, so that
    /// none waits for a transaction whose producer is gone.
    pub fn begin_run(&mut self, run: u64) -> Result<()> {
        if self.run.replace(run).is_none() && self.has_peers() {
            self.unused = Some(at_start(&self.session.run, || self.connect(Purpose::Transactions(&self.address.id)))?);
        }
        Ok(())
    }

    fn has_peers(&self) -> bool {
        self.session.run.workers() > 1
    }

    /// Takes the marker over from earlier processes, and removes what they wrote after their last checkpoint.
    pub fn open(&mut self, held: &[String]) -> Result<()> {
        self.send_pieces(0, &[])?;
        if let Some((_, marker)) = &self.connected
            && marker.version > self.outbox.sent()?
        {
            // The marker was adopted.
            self.outbox.note_sent(marker.version, &[])?;
        }

        if !std::mem::replace(&mut self.is_open, true) {
            self.session.unsent.fetch_add(Outbox::records(held), Relaxed);
            if let Some((resync, (sender, _))) = self.resync.as_ref().zip(self.connected.as_ref()) {
                resync.begin(sender, self.resumed_version() + 1)?;
            }
        }

        // The checkpoint's output is needed if the request is withdrawn. The next run removes it.
        if self.resync.is_some() { Ok(()) } else { self.outbox.clear_except(held) }
    }

    pub fn commit(&mut self, version: u64, pieces: &[String]) -> Result<()> {
        if pieces.iter().filter_map(|piece| Address::of_piece(piece)).any(|address| address != self.address) {
            Outbox::refuse_unsent(pieces)?;
        }
        self.send_unless_sent(version, pieces)?;
        if let Some(resync) = self.resync.as_mut().filter(|_| SinkCapabilities::is_replacement(pieces)) {
            resync.is_done = true;
        }
        Ok(())
    }

    fn send_unless_sent(&mut self, version: u64, pieces: &[String]) -> Result<()> {
        if !self.is_open {
            // The broker may have the checkpoint that follows this one. Its own commit, or `open`, checks the marker then.
            let is_empty = Outbox::records(pieces) == 0 && !pieces.iter().any(|piece| Beginning::is_piece(piece));
            if is_empty || version <= self.outbox.sent()? {
                return Ok(());
            }

            if self.run.is_some() && version < self.resumed_version() {
                let found = at_start(&self.session.run, || self.witness.marker(Isolation::Uncommitted))?;
                if found.is_some_and(|found| found.version == self.resumed_version()) {
                    return self.outbox.note_sent(version, pieces);
                }
            }
        }

        self.send_pieces(version, pieces)
    }

    /// The checkpoint that the run resumes from.
    fn resumed_version(&self) -> u64 {
        self.session.run.checkpoints.as_ref().map_or(0, |checkpoints| checkpoints.version)
    }

    /// Whether the marker may be that of a predecessor on another volume, of which the outbox knows nothing.
    fn may_adopt(&self) -> bool {
        self.session.run.is_new_target() && self.run.is_some() && self.marked.is_none()
    }

    fn send_pieces(&mut self, version: u64, pieces: &[String]) -> Result<()> {
        let sent = self.outbox.sent()?;
        let is_file = |piece: &&String| version > sent && Address::of_piece(piece).is_none() && !Beginning::is_piece(piece);
        let files: Vec<String> = pieces.iter().filter(is_file).cloned().collect();
        let beginning = Beginning::of_pieces(pieces)?.filter(|_| version > sent && self.resync.is_some());
        if files.is_empty() && beginning.is_none() && self.marked.is_some_and(|marked| marked.elapsed() < RENEWAL) {
            return Ok(());
        }

        let fresh = match files[..] {
            [] => Marker { version: sent, owner: self.owner, ..Marker::default() },
            _ => Marker {
                version,
                owner: self.owner,
                pieces: XxHash3_64::oneshot(files.join(" ").as_bytes()),
                ..Marker::default()
            },
        };

        let load = Load { sent, files: &files, fresh, version, beginning };
        self.latest = Latest::read(&self.outbox, &self.folder, &files)?;

        if self.is_open {
            while let Err(error) = self.attempt(&load) {
                if !matches!(error.code, Code::SinkUnavailable | Code::BrokerRefuses | Code::UnknownTopic) {
                    return Err(error);
                }
                self.session.note_wait(Some(error.message));
                self.session.check_abort()?;
                std::thread::sleep(RETRY);
            }
            self.session.unsent.fetch_sub(Outbox::records(&files), Relaxed);
        } else {
            at_start(&self.session.run.clone(), || self.attempt(&load))?;
        }

        self.latest = Latest::default();
        self.session.note_wait(None);

        if !files.is_empty() {
            step(&self.address.id, "committed")?;
            // Notes where these records are.
            self.known.as_ref().map(|known| known.try_check_logs()).transpose()?;
            self.outbox.note_sent(version, &files)?;
            step(&self.address.id, "noted")?;
        }

        Ok(())
    }

    /// Sends what the broker lacks.
    fn attempt(&mut self, load: &Load<'_>) -> Result<()> {
        self.known.as_ref().map_or(Ok(()), |known| known.check())?;
        if let Some(known) = self.known.as_ref().filter(|_| !load.files.is_empty()) {
            // A writer that has started while the brokers were down has not noted it.
            known.record.note_write()?;
        }

        let (sender, found) = match self.connected.take() {
            Some((mut sender, marker)) => {
                sender.count_partitions()?;
                (sender, Some(marker))
            }
            None => {
                let unused = self.unused.take();
                let (sender, found) = self.recover(load, unused)?;
                let found = self.repair(&sender, load, found)?;
                (sender, found)
            }
        };

        if let Some(resync) = self.resync.as_mut().filter(|_| load.beginning.is_none() && !load.files.is_empty()) {
            resync.wait_for_tombstones()?;
        }

        let start = self.start(found, load)?;
        let half = transaction_timeout(&self.session.login) / 2;
        let mut open = self.begin(&sender, found, start)?;
        let mut skipped = 0..start.records;
        let mut bytes = 0;

        self.outbox.clone().read(load.files, &mut |output_record| {
            if skipped.next().is_some() {
                return Ok(());
            }

            step(&self.address.id, "manifest")?;
            self.send(&sender, &mut open, output_record, |_| true)?;
            bytes += output_record.len();

            if bytes >= CHECK_INTERVAL_BYTES || is_step(&self.address.id, "part") {
                bytes = 0;
                sender.flush(&open.receipts)?;
                if open.begun.elapsed() >= half || is_step(&self.address.id, "part") {
                    let marker = self.end(&sender, &mut open)?;
                    step(&self.address.id, "part")?;
                    open = self.begin(&sender, Some(marker), marker)?;
                }
            }

            Ok(())
        })?;

        let marker = self.end(&sender, &mut open)?;
        if let Some(beginning) = &load.beginning {
            if SinkCapabilities::is_replacement(load.files) {
                self.delete_stale_keys(&sender, marker, beginning)?;
            }
            self.resync.as_ref().map_or(Ok(()), |resync| resync.report(&sender, load.version))?;
        }

        self.connected = Some((sender, marker));
        self.marked = Some(Instant::now());
        Ok(())
    }

    /// Ends a [resynchronization](super::resync). Its transactions leave the marker as it is; a repetition finds the keys that remain.
    fn delete_stale_keys(&mut self, sender: &Sender, marker: Marker, beginning: &Beginning) -> Result<()> {
        let Some(resync) = &self.resync else { return Ok(()) };
        if !resync.wait_for_shares(beginning)? {
            return Ok(());
        }

        let since = Instant::now();
        let ends = self.witness.ends(Isolation::Uncommitted, self.witness.partitions()?.into_iter())?;
        while let Some(open) = Some(self.witness.open_below(&ends)?).filter(|open| !open.is_empty()) {
            self.wait_for(&open, since)?;
        }

        let mut stale = resync.stale_keys(beginning, &ends, sender.partitions, &self.folder)?;
        step(&self.address.id, "listed")?;

        let mut open = self.begin(sender, Some(marker), marker)?;
        let mut count = 0;
        stale.read(|key, at, _| {
            let tombstone = OutputRecord { slot: None, time_ms: None, key: Some(key), value: None, headers: &[] };
            sender.send_to(Some(at), tombstone, &open.receipts)?;
            count += 1;
            if count % TOMBSTONES_MAX == 0 {
                self.end(sender, &mut open)?;
                open = self.begin(sender, Some(marker), marker)?;
            }
            Ok(true)
        })?;

        self.end(sender, &mut open)?;
        tracing::info!(topic = self.address.topic, tombstones = count, "resynchronized the topic");
        Ok(())
    }

    /// The marker before the first record that is to be sent, given the broker's.
    fn start(&self, found: Option<Marker>, load: &Load<'_>) -> Result<Marker> {
        let &Load { sent, files, fresh, version, .. } = load;
        let is_repeated = found.is_some_and(|found| found.is_of_same_pieces(&fresh));

        // A resynchronization drops the checkpoint's output, which the broker may have.
        let may_adopt = self.may_adopt() || self.resync.is_some() && self.marked.is_none();
        let newest = if is_repeated {
            fresh.version
        } else if may_adopt && files.is_empty() {
            sent.max(self.resumed_version())
        } else {
            sent
        };

        // The marker counts the records of its checkpoint, so the sender skips what the broker has.
        let record = found.map(|found| Record { rival: self.rival(found), ..Record::at(found.version) });
        match (exactly_once::decide(record, History { sent, newest, stage: Stage::Claimed }, version), found) {
            (Ok(_), Some(found)) if is_repeated || files.is_empty() => Ok(Marker { owner: self.owner, ..found }),
            (Ok(_), _) => Ok(fresh),
            (Err(Refusal::LostCommit { .. }), _) => self.start_without_marker(load),
            (Err(refusal), _) => Err(self.refused(refusal)),
        }
    }

    /// Markers expire while the records stay, so a missing one is no loss. It leaves open whether the load was sent.
    fn start_without_marker(&self, load: &Load<'_>) -> Result<Marker> {
        match self.on_unknown {
            _ if load.files.is_empty() => Ok(load.fresh),
            OnUnknown::SendAgain => Ok(load.fresh),
            OnUnknown::WasSent => Ok(Marker { records: Outbox::records(load.files), ..load.fresh }),
            OnUnknown::Fail => {
                let id = &self.address.id;
                Err(self.unknown(load, &format!("the offset of consumer group '{id}' has expired or was deleted")))
            }
        }
    }

    fn rival(&self, found: Marker) -> Option<Rival> {
        let is_taken = self.marked.is_some() && found.owner != self.owner;
        self.later_run(found).map(Rival::Run).or(is_taken.then_some(Rival::Process))
    }

    /// The run that has written the marker, if it is a later one. With one worker the last process to start wins instead: only
    /// workers agree on run numbers, and two copies of a directory count separately.
    fn later_run(&self, found: Marker) -> Option<u64> {
        let is_ordered = self.has_peers() && !self.may_adopt();
        self.run.filter(|run| is_ordered && found.run > *run).map(|_| found.run)
    }

    /// Gives up if a later run has written the marker.
    fn check_run(&self, found: Option<Marker>) -> Result<()> {
        let later = found.and_then(|found| self.later_run(found));
        later.map_or(Ok(()), |run| Err(self.refused(Refusal::TakenOver(Some(run)))))
    }

    fn refused(&self, refusal: Refusal) -> Diagnostic {
        let Address { topic, id } = &self.address;
        refusal.diagnose(Code::SinkFenced, format_args!("topic '{topic}' (transactional id '{id}')"))
    }

    fn unknown(&self, load: &Load<'_>, because: &str) -> Diagnostic {
        let rows = Outbox::records(load.files);
        let version = load.fresh.version;
        let topic = &self.address.topic;
        let message = format!("{rows} rows of checkpoint {version} may or may not be in topic '{topic}': {because}");
        Diagnostic::new(Code::UnknownCommit, message)
            .hint("check the end of the topic; 'sink.on-unknown-commit' = 'send-again' loses no rows, but may duplicate these")
    }

    /// A new producer. The coordinator has then ended the transactions of all earlier ones.
    fn connect(&self, purpose: Purpose<'_>) -> Result<Sender> {
        if self.has_peers() {
            // A superseded process must not abort its successor's transaction.
            self.check_run(self.witness.marker(Isolation::Uncommitted)?)?;
        }
        let sender = Sender::connect(&self.session, &self.address.topic, self.limits, purpose)?;
        sender.init_transactions()?;
        Ok(sender)
    }

    /// A new producer and the marker, when nothing of earlier producers is open.
    fn recover(&self, load: &Load<'_>, unused: Option<Sender>) -> Result<(Sender, Option<Marker>)> {
        let connect = || self.connect(Purpose::Transactions(&self.address.id));
        let sender = unused.map_or_else(connect, Ok)?;
        let (found, is_marker_open) = match self.witness.marker(Isolation::Committed) {
            Ok(found) => (found, false),
            Err(_) => (self.witness.marker(Isolation::Uncommitted)?, true),
        };

        // Check for fencing first: a superseded process must not abort anything.
        self.start(found, load)?;

        // Pieces leave the outbox only when their transactions have ended.
        let ends = match load.files {
            [] => Ends::new(),
            _ => self.witness.ends(Isolation::Uncommitted, 0..sender.partitions)?,
        };

        let mut open = self.witness.open_below(&ends)?;
        if self.has_peers() && !open.is_empty() && !is_marker_open {
            let spans = self.intent(load, found)?.map(|intent| intent.spans).unwrap_or_default();
            open = self.wait_for_peers(&spans, &ends)?;
        }

        if open.is_empty() && !is_marker_open {
            return Ok((sender, found));
        }

        if let Some(mut intent) = self.intent(load, found)? {
            let blockers = self.witness.blockers(&open, &intent.spans)?;
            let is_doubted = |at: &&i32| is_marker_open || blockers.get(at).is_some_and(|blocker| *blocker != Blocker::Newer);
            intent.doubted.extend(intent.spans.keys().filter(is_doubted));
            self.store_intent(&intent)?;
        }

        tracing::warn!(
            topic = self.address.topic,
            "found open transactions; aborting this sink's own and waiting for the others"
        );
        drop(sender);

        let since = Instant::now();
        loop {
            self.sweep(&open)?;
            let swept = Instant::now();
            let pause = since.elapsed();
            while !open.is_empty() && swept.elapsed() < pause {
                self.wait_for(&open, since)?;
                open = self.witness.open_below(&ends)?;
            }

            if open.is_empty() {
                step(&self.address.id, "swept")?;
                let sender = connect()?;
                let found = self.witness.marker(Isolation::Committed)?;
                self.check_run(found)?;
                return Ok((sender, found));
            }
        }
    }

    /// Waits while what is open below `ends` may belong to other workers, and returns what is left to sweep. A sweep would put the
    /// transaction of `spans` in doubt wherever an older one hides it, so that wait outlasts the grace period. Workers can't wait for each
    /// other in a circle: the owner of a partition's oldest transaction goes on to sweep.
    fn wait_for_peers(&self, spans: &Spans, ends: &Ends) -> Result<Ends> {
        let since = Instant::now();
        loop {
            let open = self.witness.open_below(ends)?;
            if open.is_empty() {
                return Ok(open);
            }

            if since.elapsed() >= PEER_GRACE {
                let blockers = self.witness.blockers(&open, spans)?;
                let has = |wanted| blockers.values().any(|blocker| *blocker == wanted);
                if has(Blocker::Own) || !has(Blocker::Older) {
                    return Ok(open);
                }
                step(&self.address.id, "hidden")?;
            }

            self.wait_for(&open, since)?;
        }
    }

    /// Aborts a transaction without records on these partitions and the marker's, and with it whatever earlier producers have open there.
    fn sweep(&self, partitions: &Ends) -> Result<()> {
        let sender = self.connect(Purpose::Sweep(&self.address.id))?;
        let receipts = Arc::default();
        sender.call(Producer::begin_transaction)?;

        // The client adds a partition to the transaction when it gets a record for it; the abort drops the record unsent.
        for at in partitions.keys() {
            sender.send(OutputRecord { slot: Some(*at), time_ms: None, key: Some(&[]), value: None, headers: &[] }, &receipts)?;
        }

        self.mark(&sender, Marker::default())?;
        std::thread::sleep(RETRY);
        sender.call(|producer| producer.abort_transaction(REQUEST))
    }

    /// Pauses before rechecking partitions with open transactions.
    fn wait_for(&self, open: &Ends, since: Instant) -> Result<()> {
        if let Some((at, offset)) = open.first_key_value().filter(|_| since.elapsed() >= REPORT_AFTER) {
            let what = format!("an open transaction on partition {}/{at} from offset {offset}", self.address.topic);
            if since.elapsed() >= OTHER_PRODUCERS_TIMEOUT {
                return Err(Diagnostic::new(Code::SinkUnavailable, format!("timed out waiting for {what}"))
                    .hint("find its producer with `kafka-transactions.sh describe-producers`"));
            }
            self.session.note_wait(Some(if self.has_peers() { format!("{what}, perhaps another worker's") } else { what }));
        }

        std::thread::sleep((since.elapsed() / 2).clamp(Duration::from_millis(2), RETRY));
        self.session.check_abort()
    }

    /// The intent of the last transaction, if it was for these pieces and nobody has committed another since.
    fn intent(&self, load: &Load<'_>, found: Option<Marker>) -> Result<Option<Intent>> {
        let is_last = |intent: &Intent| found == intent.before || found == Some(intent.after);
        Ok(Intent::read(&self.folder)?.filter(|intent| intent.after.is_of_same_pieces(&load.fresh) && is_last(intent)))
    }

    fn store_intent(&self, intent: &Intent) -> Result<()> {
        intent.write(&self.folder)?;
        self.session.run.persist_files()
    }

    /// Completes a transaction that may have ended differently on different partitions. Returns the broker's marker.
    fn repair(&mut self, sender: &Sender, load: &Load<'_>, found: Option<Marker>) -> Result<Option<Marker>> {
        let Some(torn) = self.intent(load, found)?.filter(|intent| !intent.doubted.is_empty()) else { return Ok(found) };
        let doubted = torn.spans.iter().filter(|(at, _)| torn.doubted.contains(at));
        let fates = self.witness.fates(&doubted.map(|(at, (_, last))| (*at, *last)).collect())?;
        let by_marker = if found == Some(torn.after) { Fate::Committed } else { Fate::Aborted };

        let mut lacking = BTreeSet::new();
        for at in torn.spans.keys() {
            match (*fates.get(at).unwrap_or(&by_marker), self.on_unknown) {
                (Fate::Committed, _) | (Fate::Gone, OnUnknown::WasSent) => {}
                (Fate::Aborted, _) | (Fate::Gone, OnUnknown::SendAgain) => lacking.extend([*at]),
                (Fate::Gone, OnUnknown::Fail) => {
                    let because = format!("their transaction was left open, and partition {at} no longer has its last record");
                    return Err(self.unknown(load, &because));
                }
            }
        }

        let mut open = self.begin(sender, found, Marker { records: torn.first, ..load.fresh })?;
        open.is_repair = true;
        open.intent.partitions = torn.partitions;

        let mut skipped = 0..torn.first;
        self.outbox.read(load.files, &mut |output_record| {
            if skipped.next().is_some() || open.intent.after.records == torn.after.records {
                return Ok(());
            }
            self.send(sender, &mut open, output_record, |at| lacking.contains(&at))
        })?;

        self.end(sender, &mut open).map(Some)
    }

    fn begin(&self, sender: &Sender, before: Option<Marker>, start: Marker) -> Result<Transaction> {
        let receipts = sender.begin()?;
        // Workers that follow a single process may count their runs from a lower number.
        let run = self.run.map(|run| if self.has_peers() { run } else { 0 });
        let after = Marker { run: run.or(before.map(|before| before.run)).unwrap_or(0), ..start };
        let intent = Intent {
            before,
            after,
            first: start.records,
            partitions: sender.partitions,
            spans: Default::default(),
            doubted: Default::default(),
        };
        let refused = Refused::new(self.session.refusals.policy);
        Ok(Transaction {
            intent,
            receipts,
            begun: Instant::now(),
            is_repair: false,
            too_large: 0,
            invalid_timestamps: 0,
            refused,
        })
    }

    /// Sends the next record of the outbox, if its partition is wanted. It gets the same partition each time.
    fn send(&self, sender: &Sender, open: &mut Transaction, bytes: &[u8], is_wanted: impl Fn(i32) -> bool) -> Result<()> {
        let output_record = OutputRecord::read(bytes)?;
        let Intent { after, partitions, .. } = &mut open.intent;
        let at = match (output_record.slot, output_record.key) {
            (Some(slot), _) => slot % *partitions,
            (None, Some(key)) => crate::ffi::partition_of_key(key, *partitions),
            (None, None) => (after.pieces.wrapping_add(after.records / STICKY_RECORDS) % *partitions as u64) as i32,
        };

        let is_superseded = self.latest.supersedes(output_record.key, after.records);
        after.records += 1;

        // The limits may have changed since the record was written.
        match (self.limits.excess(bytes), self.limits.invalid_timestamp(output_record.time_ms)) {
            _ if is_superseded || !is_wanted(at) => {}
            (Some(_), _) if self.session.too_large.is_allowed => open.too_large += 1,
            (_, Some(_)) if self.session.invalid_timestamps.is_allowed => open.invalid_timestamps += 1,
            (Some(excess), _) => {
                open.refused.add(self.rejected(&output_record, Code::RecordTooLong, excess, TOO_LARGE_HINT)?)?
            }
            (_, Some(reason)) => open.refused.add(self.rejected(&output_record, Code::FieldRange, reason, TIMESTAMP_HINT)?)?,
            (None, None) => sender.send(OutputRecord { slot: Some(at), ..output_record }, &open.receipts)?,
        }

        Ok(())
    }

    /// Fails unless the table lets the record go.
    fn rejected(&self, record: &OutputRecord<'_>, code: Code, message: String, hint: &str) -> Result<Rejected> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(Rejected::RAW_BYTES_MAX)]).into_owned();
        let raw = Vec::from_iter([record.key, record.value].into_iter().flatten().map(text)).join(", ");
        let row = Rejected { code, message, origin: format!("topic {}", self.address.topic), position: None, raw };
        if self.session.refusals.policy.is_lenient() {
            return Ok(row);
        }

        let error = Diagnostic::new(code, row.message.clone()).hint(hint);
        self.session.refusals.note_cause(&error.message, row);
        Err(error)
    }

    fn mark(&self, sender: &Sender, marker: Marker) -> Result<()> {
        self.witness.set_group_offset(sender, marker.version, marker.metadata())
    }

    /// Commits, waits for the transaction to end on all partitions, and returns its marker.
    fn end(&mut self, sender: &Sender, open: &mut Transaction) -> Result<Marker> {
        let intent = &mut open.intent;
        sender.flush(&open.receipts)?;

        // A broker may acknowledge a repeated batch without its offset. The next attempt aborts this one.
        let unreported = || Diagnostic::new(Code::SinkUnavailable, "the broker acknowledged a record without its offset");
        intent.spans = open.receipts.spans().ok_or_else(unreported)?;

        if open.is_repair {
            // The marker may already be committed, so it proves nothing about this transaction.
            intent.doubted.extend(intent.spans.keys());
        }
        self.mark(sender, intent.after)?;

        if let Some((stamps, history)) = self.stamps.as_mut().zip(self.session.run.write_history()) {
            let stamp = self.left_stamp.unwrap_or_else(|| history.published(intent.after.version));
            stamps.store_published(sender, (!intent.spans.is_empty()).then_some(stamp))?;
        }

        // A repair has only some records of a transaction whose letters are stored.
        if !open.is_repair {
            self.session.refusals.store(&format!("{} {}", intent.after.pieces, intent.first), &open.refused)?;
        }

        if !intent.spans.is_empty() {
            self.store_intent(intent)?;
            step(&self.address.id, "sent")?;
        }

        sender.commit(&open.receipts)?;
        self.session.refusals.note(&open.refused);
        self.session.too_large.add(&self.address.topic, open.too_large);
        self.session.invalid_timestamps.add(&self.address.topic, open.invalid_timestamps);
        if !intent.spans.is_empty() {
            step(&self.address.id, "asked")?;
        }

        self.confirm(&intent.spans)?;
        self.witness.marker(Isolation::Committed)?;
        Intent::remove(&self.folder)?;
        Ok(intent.after)
    }

    /// Waits until readers can read past these records. Only another producer's transaction is a reason to wait long.
    fn confirm(&self, spans: &Spans) -> Result<()> {
        let since = Instant::now();
        let mut ends = Ends::from_iter(spans.iter().map(|(at, (_, last))| (*at, last + 1)));
        loop {
            let open = self.witness.open_below(&ends)?;
            ends.retain(|at, _| open.contains_key(at));
            if open.is_empty() {
                return Ok(());
            }

            if since.elapsed() >= REQUEST {
                let highs = self.witness.ends(Isolation::Uncommitted, open.keys().copied())?;
                let blockers = self.witness.blockers(&open, spans)?;
                if let Some((at, _)) = blockers.iter().find(|(at, by)| **by == Blocker::Own || highs.get(*at) < ends.get(*at)) {
                    let message = format!("the broker left a transaction open on partition {}/{at}", self.address.topic);
                    return Err(Diagnostic::new(Code::SinkUnavailable, message));
                }
                step(&self.address.id, "blocked")?;
            }

            self.wait_for(&open, since)?;
        }
    }
}

#[cfg(test)]
pub(super) use crate::tests::steps::{is_step, step};

/// A step of the protocol, at which tests interrupt the sink with this transactional id.
#[cfg(not(test))]
pub(super) fn step(_id: &str, _name: &str) -> Result<()> {
    Ok(())
}

#[cfg(not(test))]
fn is_step(_id: &str, _name: &str) -> bool {
    false
}

//! Fences the earlier runs of an at-least-once sink: `init_transactions` makes the broker reject all their records.
//!
//! A producer whose transaction has timed out gets the same error as one that was fenced, and connects again. So each run stores a
//! [`Claim`] as a group's offset before it sends a record, and a run that finds a successor's claim gives up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::producer::Producer;

use super::Session;
use super::committer::Address;
use super::sender::{Purpose, Sender, transaction_timeout};
use super::witness::{Isolation, Witness};
use crate::client::{REQUEST, at_start};
use crate::connect::Generation;
use crate::error::{Code, Diagnostic, Result};
use crate::options::FENCING;
use crate::table_files;

const LAYOUT: &str = "tiderace-fence-1";
/// Exists once the brokers have granted a fence. Holds the topic, the table, its rank and the id's prefix, a line each.
const FILE: &str = "fenced-1";
/// How long brokers that have never granted a fence get to do so. Those with fewer nodes than
/// `transaction.state.log.replication.factor` never answer.
const FIRST_TIMEOUT: Duration = Duration::from_secs(15);
/// The most workers, and tables, that a claim is believed to have.
pub const WORKERS_MAX: u64 = 256;

/// The run that may write with a transactional id; see [`Generation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Claim {
    token: u64,
    series: u64,
    run: u64,
    workers: u64,
    /// How many of its tables write to the topic.
    tables: u64,
}

impl Claim {
    fn metadata(&self) -> String {
        format!("{LAYOUT} {} {} {} {} {}", self.token, self.series, self.run, self.workers, self.tables)
    }

    fn parse(metadata: &str) -> Option<Self> {
        let mut numbers = metadata.strip_prefix(LAYOUT)?.strip_prefix(' ')?.split(' ').map(|number| number.parse().ok());
        let mut next = || numbers.next()?;
        Some(Self { token: next()?, series: next()?, run: next()?, workers: next()?, tables: next()? })
    }
}

/// One worker's hold on its transactional id.
#[derive(Clone)]
pub struct Fence {
    session: Arc<Session>,
    /// The id without `rank` and `worker`. It lacks the table's name, so that a renamed table fences its earlier runs.
    id_prefix: String,
    /// The table's position among those that write to the topic.
    rank: u64,
    worker: u64,
    table: String,
    topic: String,
    own: Claim,
    /// Set once its own claim is stored: the claim that it replaced, which the broker may still return for a moment.
    replaced: Option<Option<Claim>>,
}

impl Fence {
    pub fn new(session: &Arc<Session>, generation: &Generation, prefix: &str, table: &str, topic: &str) -> Self {
        let &Generation { ref job, series, run, token, .. } = generation;
        let (rank, tables) = session.run.rank_at_target(table);
        Self {
            session: session.clone(),
            id_prefix: format!("{prefix}-{job}-{topic}"),
            rank: rank as u64,
            worker: session.run.worker() as u64,
            table: table.to_owned(),
            topic: topic.to_owned(),
            own: Claim { token, series, run, workers: session.run.workers() as u64, tables: tables as u64 },
            replaced: None,
        }
    }

    pub fn address(&self) -> Address {
        Address { topic: self.topic.clone(), id: format!("{}-{}-{}", self.id_prefix, self.rank, self.worker) }
    }

    /// Fences earlier runs at a start. The inner error says that the brokers don't allow it.
    pub fn begin(&mut self) -> Result<Result<Sender, Diagnostic>> {
        let run = self.session.run.clone();
        let since = Instant::now();
        let folder = run.checkpoints.as_ref().map(|checkpoints| &checkpoints.folder);
        let stored = folder.map_or(Ok(None), |folder| table_files::read(folder, FILE))?;
        let was_granted = stored.is_some();
        let begun = at_start(&run, || match self.connect() {
            Ok(sender) => Ok(Ok(sender)),
            Err(error) => match error.code {
                Code::BrokerRefuses | Code::InvalidOption => Ok(Err(self.not_fenced(&error))),
                Code::SinkUnavailable if was_granted => {
                    Err(error.hint(format!("if these brokers have no transactions, set '{FENCING}' = 'false'")))
                }
                Code::SinkUnavailable if since.elapsed() >= FIRST_TIMEOUT => Ok(Err(self.not_fenced(&error))),
                _ => Err(error),
            },
        })?;

        let text = format!("{}\n{}\n{}\n{}", self.topic, self.table, self.rank, self.id_prefix);
        if let Some(folder) = folder.filter(|_| begun.is_ok() && stored.as_ref() != Some(&text)) {
            table_files::write(folder, FILE, &text)?;
        }

        Ok(begun)
    }

    /// Fences the ids with which earlier runs wrote to the topic, and which this run won't use: the table was renamed or removed,
    /// has another prefix, or now delivers exactly once. `is_used`: the sink goes on to [`Self::begin`].
    pub fn fence_retired(&self, is_used: bool) -> Result<()> {
        let run = &self.session.run;
        let Some(checkpoints) = &run.checkpoints else { return Ok(()) };

        for (folder, text) in table_files::read_in_all_tables(&checkpoints.folder, FILE)? {
            let [topic, table, rank, id_prefix] = text.splitn(4, '\n').collect::<Vec<_>>()[..] else { continue };
            let Ok(rank) = rank.parse() else { continue };
            let is_retired = match table == self.table {
                true => !is_used || id_prefix != self.id_prefix || rank != self.rank,
                false => !run.sink_tables.iter().any(|name| name == table),
            };
            if topic != self.topic || !is_retired {
                continue;
            }

            if self.retire(id_prefix, rank)? {
                table_files::remove(&folder, FILE)?;
            }
        }

        Ok(())
    }

    /// Fences the ids that earlier runs had under other prefixes, for a job whose volume may not have recorded them. Their claims
    /// are found by the job's UID in the names of groups.
    pub fn fence_other_prefixes(&self, job: &str) -> Result<()> {
        let address = self.address();
        let since = Instant::now();
        let witness = Witness::new(&self.session, &address);
        let groups = at_start(&self.session.run, || match witness.groups() {
            Err(error) if error.code == Code::SinkUnavailable && since.elapsed() < FIRST_TIMEOUT => Err(error),
            listed => Ok(listed),
        })?;
        let groups = groups.inspect_err(|error| self.warn(error)).unwrap_or_default();
        let middle = format!("-{job}-{}", self.topic);

        let end = format!("-{}-{}", self.rank, self.worker);
        let id_prefixes = groups.iter().filter_map(|group| group.strip_suffix(&end));
        let mut others = id_prefixes.filter(|id_prefix| id_prefix.ends_with(&middle) && *id_prefix != self.id_prefix);
        others.try_for_each(|id_prefix| self.retire(id_prefix, self.rank).map(drop))
    }

    /// Takes an id that this run won't write with. Warns, and returns false, if the brokers refuse.
    fn retire(&self, id_prefix: &str, rank: u64) -> Result<bool> {
        let mut retired = Self { id_prefix: id_prefix.to_owned(), rank, ..self.clone() };
        match at_start(&self.session.run, || retired.connect()) {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.code, Code::BrokerRefuses | Code::InvalidOption) => {
                retired.warn(&error);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    fn warn(&self, cause: &Diagnostic) {
        let warning = self.not_fenced(cause);
        tracing::warn!(sink = self.table, code = %warning.code, hint = warning.hint.as_deref(), "{}", warning.message);
    }

    fn not_fenced(&self, cause: &Diagnostic) -> Diagnostic {
        let Self { topic, id_prefix, .. } = self;
        let message = format!("late records of an earlier run may replace newer ones in topic '{topic}': {}", cause.message);
        Diagnostic::new(Code::SinkNotFenced, message).hint(format!(
            "enable transactions on the brokers, and grant Read on the topic, and Write on transactional ids and Read on groups \
             that begin with '{id_prefix}'; or accept the risk with '{FENCING}' = 'false'"
        ))
    }

    /// A new producer, which has fenced all others with this id. Fails with TR-3203 if a later run has claimed the id.
    pub fn connect(&mut self) -> Result<Sender> {
        let address = self.address();
        let limits = self.session.limits;
        let mut sender = Sender::connect(&self.session, &self.topic, limits, Purpose::Fenced(&address.id))?;
        let witness = Witness::new(&self.session, &address);
        let read = |isolation| witness.group_offset(isolation).map(|(_, metadata)| Claim::parse(&metadata));
        sender.call_timeout = FIRST_TIMEOUT;

        // This check only spares the successor an aborted transaction. The next one decides: whoever claims the id after it fences
        // this producer.
        self.check(read(Isolation::Uncommitted)?)?;
        sender.init_transactions()?;

        // A broker may have left a claim's transaction open, which only the next claim ends.
        let found = read(Isolation::Committed).or_else(|_| read(Isolation::Uncommitted))?;
        self.check(found)?;

        if let Some(found) = found.filter(|_| (self.rank, self.worker) == (0, 0) && self.replaced.is_none()) {
            for rank in 0..found.tables.min(WORKERS_MAX) {
                let first_unused = if rank < self.own.tables { self.own.workers } else { 0 };
                for worker in first_unused..found.workers.min(WORKERS_MAX) {
                    Self { rank, worker, ..self.clone() }.connect()?;
                }
            }
        }

        self.store(&witness, &sender)?;
        self.replaced.get_or_insert(found);
        sender.call_timeout = transaction_timeout(&self.session.login).max(FIRST_TIMEOUT);
        Ok(sender)
    }

    /// Stores the claim again, as offsets and idle transactional ids expire.
    pub fn renew(&self, sender: &Sender) -> Result<()> {
        self.store(&Witness::new(&self.session, &self.address()), sender)
    }

    fn store(&self, witness: &Witness, sender: &Sender) -> Result<()> {
        sender.call(Producer::begin_transaction)?;
        witness.set_group_offset(sender, 0, self.own.metadata())?;
        sender.call(|producer| producer.commit_transaction(REQUEST))
    }

    fn check(&self, found: Option<Claim>) -> Result<()> {
        let Some(found) = found.filter(|found| found.token != self.own.token) else { return Ok(()) };
        let is_successor = if found.series == self.own.series && found.series != 0 {
            found.run > self.own.run
        } else {
            self.replaced.is_some_and(|replaced| replaced != Some(found))
        };

        if !is_successor {
            return Ok(());
        }

        let Address { topic, id } = self.address();
        let message = format!("a later run has taken over transactional id '{id}' and is writing to topic '{topic}'");
        Err(Diagnostic::new(Code::SinkFenced, message).hint(format!(
            "run only one instance of the job; if all its volumes were restored from a backup, delete consumer group '{id}'"
        )))
    }
}

//! Notices that a topic of updates was created again or has lost records, and keeps each key in its partition when the topic gains more.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use rdkafka::consumer::Consumer;

use super::Session;
use super::committer::Address;
use super::deliveries::Delivered;
use super::known_log::{KnownLog, Search};
use super::witness::{Ends, Isolation, Witness};
use crate::client::{Client, REQUEST, at_start, unknown_topic};
use crate::connect::{KnownTarget, TargetIdentity};
use crate::error::{Code, Result};
use crate::{ffi, lock};

/// By partition.
type Logs = BTreeMap<i32, KnownLog>;

pub struct KnownTopic {
    pub record: KnownTarget,
    session: Arc<Session>,
    address: Address,
    client: Arc<Client>,
    /// Held during a check of the logs, as an older answer would look like a loss.
    asking: Mutex<()>,
}

impl KnownTopic {
    /// Checks the topic at the start of a run. `None` unless the job has checkpoints and updates rows.
    pub fn open(session: &Arc<Session>, address: Address, accepted: Option<&str>) -> Result<Option<Arc<Self>>> {
        let run = &session.run;
        let topic = address.topic.clone();
        if !run.has_updates() {
            return Ok(None);
        }

        let client = Client::without_group(&session.login, run)?;
        let name = format!("topic '{topic}'");
        let mut found = at_start(run, || identify(&client, session, &topic))?;

        // A resynchronization forgets the topic's losses, but its keys must stay in their partitions.
        if run.is_resync()
            && let Some(earlier) = KnownTarget::load(&run.clone().with_resync(false), &name, &found, None)?
        {
            match at_start(run, || earlier.check(&found, || Witness::new(session, &address).has_records())) {
                Ok(()) => found.partitions = earlier.partitions(),
                Err(error) if error.code == Code::CommitMismatch => {}
                Err(error) => return Err(error),
            }
        }

        let Some(record) = KnownTarget::load(run, &name, &found, accepted)? else { return Ok(None) };
        let this = Self { record, session: session.clone(), address, client, asking: Mutex::default() };
        at_start(run, || this.compare(&found))?;
        at_start(run, || this.check_logs())?;
        session.key_partitions.get_or_init(|| (topic, this.record.partitions()));
        Ok(Some(Arc::new(this)))
    }

    /// Asks the brokers. A partition without a leader is left for the next check.
    pub fn check(&self) -> Result<()> {
        self.compare(&identify(&self.client, &self.session, &self.address.topic)?)?;
        self.try_check_logs().map(drop)
    }

    /// Like [`Self::check`], but returns false if the brokers don't answer.
    pub fn try_check(&self) -> Result<bool> {
        let Ok(found) = identify(&self.client, &self.session, &self.address.topic) else {
            let _asking = lock(&self.asking);
            let mut logs = self.record.contents();
            self.add_deliveries(&mut logs);
            return self.record.note_contents(&logs).map(|()| false);
        };
        self.compare(&found)?;
        self.try_check_logs()
    }

    /// Looks only for lost records. Returns false if the brokers don't answer.
    pub fn try_check_logs(&self) -> Result<bool> {
        match self.check_logs() {
            Err(error) if matches!(error.code, Code::SinkUnavailable | Code::BrokerRefuses) => Ok(false),
            checked => checked.map(|()| true),
        }
    }

    fn check_logs(&self) -> Result<()> {
        let _asking = lock(&self.asking);
        let mut logs = self.record.contents();
        let checked = self.compare_logs(&mut logs);
        // Also after a loss, so that the next start finds it too.
        self.record.note_contents(&logs).and(checked)
    }

    fn add_deliveries(&self, logs: &mut Logs) {
        for (at, _, record) in self.session.deliveries.take() {
            logs.entry(at).or_default().add(record);
        }
    }

    fn compare_logs(&self, logs: &mut Logs) -> Result<()> {
        self.add_deliveries(logs);
        let topic = &self.address.topic;
        let failed = |error| self.client.context().explain(&error, &format!("topic '{topic}'"), Code::SinkUnavailable);

        let ends = ffi::log_ends(&self.client, topic, self.record.partitions()).map_err(failed)?;
        let mut loss = None;
        let mut elected = Vec::new();
        for (at, &(end, epoch)) in (0..).zip(&ends) {
            let Some(log) = logs.get(&at) else { continue };
            if end < log.reached() {
                loss.get_or_insert(format!("partition {at} ends at {end}, but had reached {}", log.reached()));
            }
            elected.extend((epoch != log.epoch).then_some(at));
        }

        if loss.is_none() && !elected.is_empty() {
            // The old leader may have acknowledged more during the lookup.
            self.add_deliveries(logs);
            loss = self.search(logs, &elected)?;
        }

        if let Some(evidence) = loss {
            // The same whichever partition shows the loss first.
            let (end, epoch) = logs.values().fold((0, 0), |sum, log| (sum.0 + log.end, sum.1 + i64::from(log.epoch)));
            self.record.report_loss(&format!("{epoch}:{end}"), &evidence)?;
            logs.clear();
        }

        for (at, (end, epoch)) in (0..).zip(ends) {
            let log = logs.entry(at).or_default();
            let checked = log.records.iter().filter(|record| record.offset < end).map(|record| record.offset).max();
            log.records.retain(|record| Some(record.offset) >= checked);
            log.end = end;
            log.epoch = epoch;
        }

        Ok(())
    }

    /// Reads these partitions again, and describes a record that is gone.
    fn search(&self, logs: &Logs, partitions: &[i32]) -> Result<Option<String>> {
        let written = Vec::from_iter(logs.iter().filter(|(at, log)| partitions.contains(at) && !log.records.is_empty()));
        if written.is_empty() {
            return Ok(None);
        }

        let witness = Witness::new(&self.session, &self.address);
        let isolation = Isolation::Uncommitted;
        let lows = witness.starts(isolation, written.iter().map(|(at, _)| **at))?;
        let search = |(at, log): (&i32, _)| (*at, Search::new(log, lows.get(at).copied().unwrap_or(0)));
        let mut searches = BTreeMap::from_iter(written.into_iter().map(search));
        let starts = Ends::from_iter(searches.iter().filter_map(|(at, search)| Some((*at, search.start()?))));
        let read = witness.read(isolation, &starts, |at, next| {
            let next = next.map(|found| (Delivered::new(found.offset(), found.key(), found.value()), found.leader_epoch()));
            searches.get_mut(&at).is_none_or(|search| search.compare(next))
        });
        match read {
            Err(error) if error.code == Code::BrokerRefuses => {
                tracing::warn!(
                    hint = "grant Read on the topic",
                    "cannot look for records that a new leader lacks: {}",
                    error.message
                );
            }
            read => read?,
        }

        let lost = searches.iter().find_map(|(at, search)| Some((at, search.lost?)));
        Ok(lost
            .map(|(at, offset)| format!("partition {at} was truncated, and no longer has what was written at offset {offset}")))
    }

    fn compare(&self, found: &TargetIdentity) -> Result<()> {
        self.record.check(found, || Witness::new(&self.session, &self.address).has_records())
    }
}

pub fn identify(client: &Arc<Client>, session: &Session, topic: &str) -> Result<TargetIdentity> {
    let failed = |error| client.context().explain(&error, &format!("topic '{topic}'"), Code::SinkUnavailable);
    let found = ffi::describe(client, &[topic.to_owned()], client.lookup_timeout()).map_err(failed)?.pop();
    let ffi::Topic { id, partitions, .. } = found.ok_or_else(|| unknown_topic(topic, &session.login))?;
    let server = client.consumer.client().fetch_cluster_id(REQUEST).unwrap_or_default();
    Ok(TargetIdentity { id, server, storage: String::new(), partitions: partitions.max(1) })
}

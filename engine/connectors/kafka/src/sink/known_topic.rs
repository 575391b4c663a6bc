//! Notices that a topic of updates was created again or has lost records, and keeps each key in its partition when the topic gains more.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use rdkafka::Offset;
use rdkafka::consumer::Consumer;

use super::Session;
use super::committer::Address;
use super::witness::Witness;
use crate::client::{Client, REQUEST, at_start, unknown_topic};
use crate::connect::{KnownTarget, TargetIdentity};
use crate::error::{Code, Result};
use crate::{ffi, lock};

pub struct KnownTopic {
    pub record: KnownTarget,
    session: Arc<Session>,
    address: Address,
    client: Arc<Client>,
    /// Held from a lookup of the ends to their comparison.
    asking: Mutex<()>,
}

impl KnownTopic {
    /// Checks the topic at the start of a run. `None` unless the job has checkpoints and updates rows.
    pub fn open(session: &Arc<Session>, address: Address, accepted: Option<&str>) -> Result<Option<Arc<Self>>> {
        let (run, topic) = (&session.run, address.topic.clone());
        if !run.has_updates() {
            return Ok(None);
        }
        let client = Client::without_group(&session.login, run)?;
        let found = at_start(run, || identify(&client, session, &topic))?;
        let Some(record) = KnownTarget::load(run, &format!("topic '{topic}'"), &found, accepted)? else { return Ok(None) };
        let this = Self { record, session: session.clone(), address, client, asking: Mutex::default() };
        at_start(run, || this.compare(&found))?;
        this.record.check_ends(at_start(run, || this.ends())?)?;
        session.key_partitions.get_or_init(|| (topic, this.record.partitions()));
        Ok(Some(Arc::new(this)))
    }

    /// Asks the brokers. A partition without a leader is left for the next check.
    pub fn check(&self) -> Result<()> {
        self.compare(&identify(&self.client, &self.session, &self.address.topic)?)?;
        self.try_check_ends().map(drop)
    }

    /// Like [`Self::check`], but returns false if the brokers don't answer.
    pub fn try_check(&self) -> Result<bool> {
        let Ok(found) = identify(&self.client, &self.session, &self.address.topic) else { return Ok(false) };
        self.compare(&found)?;
        self.try_check_ends()
    }

    fn try_check_ends(&self) -> Result<bool> {
        let _asking = lock(&self.asking);
        let Ok(ends) = self.ends() else { return Ok(false) };
        self.record.check_ends(ends).map(|()| true)
    }

    fn ends(&self) -> Result<BTreeMap<i32, i64>> {
        let topic = &self.address.topic;
        let partitions = Vec::from_iter((0..self.record.partitions()).map(|partition| (topic.clone(), partition)));
        let failed = |error| self.client.context().explain(&error, &format!("topic '{topic}'"), Code::SinkUnavailable);
        let ends = self.client.offsets(&partitions, Offset::End).map_err(failed)?;
        Ok(ends.into_iter().map(|((_, partition), end)| (partition, end)).collect())
    }

    fn compare(&self, found: &TargetIdentity) -> Result<()> {
        self.record.check(found, || Witness::new(&self.session, &self.address).has_records())
    }
}

fn identify(client: &Arc<Client>, session: &Session, topic: &str) -> Result<TargetIdentity> {
    let failed = |error| client.context().explain(&error, &format!("topic '{topic}'"), Code::SinkUnavailable);
    let found = ffi::describe(client, &[topic.to_owned()], client.lookup_timeout()).map_err(failed)?.pop();
    let ffi::Topic { id, partitions, .. } = found.ok_or_else(|| unknown_topic(topic, &session.login))?;
    let server = client.consumer.client().fetch_cluster_id(REQUEST).unwrap_or_default();
    Ok(TargetIdentity { id, server, storage: String::new(), partitions: partitions.max(1) })
}

//! Confirms that records from librdkafka are of the topic that their partition was assigned from.
//!
//! librdkafka follows a recreated topic at the old offsets, and doesn't say so. An id never returns, so a lookup that begins after
//! the records have arrived, and still finds the old id, shows that they are of the old topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::task::Task;
use crate::client::{Client, RETRY};
use crate::ffi::{self, Topic};
use crate::protocol::Failure;
use crate::source::wakeup::Wakeup;

/// The expected ids, by topic.
pub type TopicIds = BTreeMap<String, String>;

pub struct TopicCheck {
    client: Arc<Client>,
    wakeup: Arc<Wakeup>,
    lookup: Option<Task<Vec<Topic>>>,
    /// Why the last lookup confirmed nothing, and when to repeat it.
    failure: Option<(String, Instant)>,
}

impl TopicCheck {
    pub fn new(client: Arc<Client>, wakeup: &Arc<Wakeup>) -> Self {
        Self { client, wakeup: wakeup.clone(), lookup: None, failure: None }
    }

    /// Waits up to `wait` for the brokers to confirm the ids. No records may be added until they have.
    ///
    /// A changed id is never confirmed: the assigner then stops the job, or replaces the feed.
    pub fn confirms(&mut self, expected: &TopicIds, wait: Duration) -> bool {
        if expected.is_empty() {
            self.lookup = None;
            self.failure = None;
            return true;
        }

        if self.failure.as_ref().is_some_and(|(_, retry_at)| Instant::now() < *retry_at) {
            std::thread::sleep(wait);
            return false;
        }

        let lookup = self.lookup.get_or_insert_with(|| {
            let client = self.client.clone();
            let names = Vec::from_iter(expected.keys().cloned());
            Task::start(&self.wakeup, move || {
                let failed = |error| Failure::Network(format!("{}: cannot look up topics: {error}", client.context().brokers()));
                ffi::describe(&client, &names, client.lookup_timeout()).map_err(failed)
            })
        });

        let Some(result) = lookup.wait(wait) else { return false };
        let reason = result.map_or_else(|failure| Some(failure.to_string()), |found| mismatch(expected, &found));
        self.lookup = None;
        self.failure = reason.map(|reason| (reason, Instant::now() + RETRY));
        self.failure.is_none()
    }

    pub fn waits_for(&self) -> Option<String> {
        self.failure.as_ref().map(|(reason, _)| reason.clone())
    }
}

fn mismatch(expected: &TopicIds, found: &[Topic]) -> Option<String> {
    let found: BTreeMap<_, _> = found.iter().map(|topic| (&topic.name, &topic.id)).collect();
    let (name, _) = expected.iter().find(|(name, id)| found.get(name).is_none_or(|found| !found.is_empty() && found != id))?;
    Some(format!("topic '{name}', which was deleted or recreated"))
}

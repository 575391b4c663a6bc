//! The thread that asks the brokers which partitions a table has, and where they end.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::Offset;
use rdkafka::consumer::Consumer;

use super::handover::Survey;
use super::offset::number;
use super::scan::Scan;
use super::shared::{SharedState, no_leader};
use crate::client::Client;
use crate::connect::JobRun;
use crate::error::{Code, Result};
use crate::{ffi, lock};

/// The pause after a survey is as long as the survey took, between these bounds.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));
/// The lower bound in latency mode.
const SHORT_PAUSE: Duration = Duration::from_millis(2);
/// Listing all topics for a pattern is costly in a large cluster, so the pause grows by this multiple of its time.
const LISTING_PAUSE_FACTOR: u32 = 9;
const LISTING_PAUSE_MAX: Duration = Duration::from_secs(2);

pub struct Surveyor {
    shared: Arc<SharedState>,
    scan: Arc<Scan>,
    run: JobRun,
    /// Created on first use.
    client: Option<Arc<Client>>,
    /// By topic, the number of partitions whose leaders the client knows.
    known: HashMap<String, i32>,
    listing_time: Duration,
}

impl Surveyor {
    pub fn new(shared: Arc<SharedState>, scan: Arc<Scan>, run: JobRun) -> Self {
        Self { shared, scan, run, client: None, known: HashMap::new(), listing_time: Duration::ZERO }
    }

    pub fn serve(mut self) {
        let pause_min = if self.run.prefers_latency { SHORT_PAUSE } else { PAUSE.0 };
        while let Some(sequence) = self.shared.surveys.begin() {
            let began = Instant::now();
            let was_connected = self.client.is_some();
            let survey = self.survey(sequence);
            let least = if survey.is_ok() { pause_min } else { PAUSE.0 };
            self.shared.surveys.finish(survey);
            let of_listing = (std::mem::take(&mut self.listing_time) * LISTING_PAUSE_FACTOR).min(LISTING_PAUSE_MAX);
            std::thread::sleep(if was_connected { began.elapsed().clamp(least, PAUSE.1).max(of_listing) } else { PAUSE.0 });
        }
    }

    fn survey(&mut self, sequence: u64) -> Result<Survey> {
        let client = match &self.client {
            Some(client) => client.clone(),
            None => self.client.insert(self.shared.lookup_client()?).clone(),
        };
        let failed = |error| client.context().explain(&error, "the end offsets of the table's topics", Code::SourceUnavailable);
        let mut names: BTreeSet<String> = lock(&self.shared.assignment).topics.iter().cloned().collect();
        let began = Instant::now();
        names.extend(self.scan.topics.names(&client, self.scan.discovery.is_some()).map_err(failed)?);
        self.listing_time = began.elapsed();

        let topics = ffi::describe(&client, &Vec::from_iter(names), client.lookup_timeout()).map_err(failed)?;
        let mut partitions = Vec::new();
        for topic in &topics {
            if let Some(partition) = topic.leaderless.first() {
                self.known.remove(&topic.name);
                return Err(no_leader(&topic.name, *partition));
            }
            if self.known.get(&topic.name) != Some(&topic.partitions) {
                client.consumer.fetch_metadata(Some(&topic.name), client.lookup_timeout()).map_err(failed)?;
                self.known.insert(topic.name.clone(), topic.partitions);
            }
            partitions.extend((0..topic.partitions).map(|at| (topic.name.clone(), at)));
        }

        let ends = client.offsets(&partitions, Offset::End).inspect_err(|_| self.known.clear()).map_err(failed)?;
        Ok(Survey { sequence, ends: ends.into_iter().map(|((topic, at), end)| (number(&topic, at), end)).collect(), topics })
    }
}

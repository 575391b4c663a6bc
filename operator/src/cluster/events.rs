//! Kubernetes Events of jobs, at a bounded rate.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{Event as Published, EventType, Recorder, Reporter};

use crate::model::names::API_VERSION;
use crate::model::{Event, Job};

/// The burst size of events per job.
const BURST: f64 = 20.0;
/// The sustained rate of events per job and second.
const RATE: f64 = 1.0 / 15.0;
/// How long a job's duplicate events are suppressed.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of jobs whose rate is tracked.
const JOBS_MAX: usize = 10_000;
/// The longest note of an Event.
const NOTE_BYTES_MAX: usize = 1000;

/// Publishes Events.
pub struct EventRecorder {
    client: Client,
    reporter: Reporter,
    buckets: Mutex<HashMap<String, Bucket>>,
}

struct Bucket {
    tokens: f64,
    at: Instant,
    /// Keyed by reason. A recorder counts an event as a repetition regardless of its note, so each new text gets its own
    /// recorder.
    last: HashMap<&'static str, (String, Instant, Recorder)>,
}

impl EventRecorder {
    /// Creates a recorder that publishes events as `instance`.
    #[must_use]
    pub fn new(client: Client, instance: &str) -> Self {
        let reporter =
            Reporter { controller: "tiderace-operator".to_owned(), instance: Some(instance.chars().take(128).collect()) };
        Self { client, reporter, buckets: Mutex::default() }
    }

    /// Publishes an event unless it is rate-limited or a duplicate. Failures are only logged.
    pub(crate) async fn publish(&self, job: &Job, event: &Event) {
        tracing::info!(job = %job.name, namespace = %job.namespace, reason = event.reason, message = %event.message, "event");
        let Some(recorder) = self.recorder(&job.uid, event) else { return };
        let mut note = event.message.clone();
        note.truncate(note.floor_char_boundary(NOTE_BYTES_MAX));

        let published = Published {
            type_: if event.is_warning { EventType::Warning } else { EventType::Normal },
            reason: event.reason.to_owned(),
            note: Some(note),
            action: event.reason.to_owned(),
            secondary: None,
        };

        let job_reference = ObjectReference {
            api_version: Some(API_VERSION.to_owned()),
            kind: Some("StreamingJob".to_owned()),
            name: Some(job.name.clone()),
            namespace: Some(job.namespace.clone()),
            uid: Some(job.uid.clone()),
            ..ObjectReference::default()
        };

        if let Err(error) = recorder.publish(&published, &job_reference).await {
            tracing::debug!(%error, job = %job.name, namespace = %job.namespace, "cannot write an event");
        }
    }

    /// Forgets a job that is gone.
    pub fn forget(&self, uid: &str) {
        self.buckets.lock().unwrap_or_else(PoisonError::into_inner).remove(uid);
    }

    /// Returns `None` if the event must be suppressed.
    fn recorder(&self, uid: &str, event: &Event) -> Option<Recorder> {
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if buckets.len() >= JOBS_MAX && !buckets.contains_key(uid) {
            buckets.retain(|_, bucket| bucket.at.elapsed() < Duration::from_secs(600));
        }

        let bucket = buckets.entry(uid.to_owned()).or_insert_with(|| Bucket { tokens: BURST, at: now, last: HashMap::new() });
        bucket.tokens = (bucket.tokens + now.duration_since(bucket.at).as_secs_f64() * RATE).min(BURST);
        bucket.at = now;

        let same = bucket.last.get(event.reason).filter(|(text, ..)| *text == event.message);
        if same.is_some_and(|(_, at, _)| at.elapsed() < DUPLICATE_WINDOW) || bucket.tokens < 1.0 {
            return None;
        }

        let recorder =
            same.map_or_else(|| Recorder::new(self.client.clone(), self.reporter.clone()), |(.., recorder)| recorder.clone());
        bucket.tokens -= 1.0;
        bucket.last.insert(event.reason, (event.message.clone(), now, recorder.clone()));
        Some(recorder)
    }
}

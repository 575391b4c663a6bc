//! Non-blocking registry requests: a thread makes the call, and the caller polls for the result.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tiderace_base::error::Result;

use super::client::{Client, NEW_ID_GRACE, NEW_ID_RETRY, Registry};
use super::http::{Answer, Failure};
use super::{Registered, SchemaId};

/// The maximum number of cached schemas per table.
pub const SCHEMAS_MAX: usize = 1024;
/// The maximum number of in-flight requests per table.
const RUNNING_MAX: usize = 8;
/// The pause after a failure.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a missing id is cached. The registry may assign it later.
const MISSING_FOR: Duration = Duration::from_secs(1);

/// After this many missing ids a table's records are evidently garbage, and further ids get no grace.
const GRACE_MISSES_MAX: usize = 16;

pub enum RequestStatus<T> {
    Ready(T),
    /// Still waiting; names the registry and its last failure.
    Pending(String),
}

/// Work that is retried until it succeeds or fails permanently.
pub struct Request<T> {
    registry: Arc<Registry>,
    work: Arc<dyn Fn(&Client<'_>) -> Answer<T> + Send + Sync>,
    thread: Option<JoinHandle<Answer<T>>>,
    /// How the last attempt ended, and when that was seen.
    last: Option<(Result<T, String>, Instant)>,
}

impl<T: Clone + Send + 'static> Request<T> {
    pub fn new(registry: Arc<Registry>, work: impl Fn(&Client<'_>) -> Answer<T> + Send + Sync + 'static) -> Self {
        Self { registry, work: Arc::new(work), thread: None, last: None }
    }

    pub fn poll(&mut self) -> Result<RequestStatus<T>> {
        if let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) {
            let ended = match thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                Ok(answer) => Ok(answer),
                Err(Failure::Transient(why)) => Err(why),
                Err(Failure::Final(error)) => return Err(error),
            };
            if let (Err(why), None) = (&ended, &self.last) {
                tracing::warn!("waiting for {}: {why}", self.registry);
            }
            self.last = Some((ended, Instant::now()));
        }

        let (waits, is_due) = match &self.last {
            Some((Ok(answer), _)) => return Ok(RequestStatus::Ready(answer.clone())),
            Some((Err(why), since)) => (format!("{}: {why}", self.registry), since.elapsed() >= PAUSE),
            None => (self.registry.to_string(), true),
        };

        if is_due && self.thread.is_none() && self.registry.running.load(Ordering::Relaxed) < RUNNING_MAX {
            self.start();
        }

        Ok(RequestStatus::Pending(waits))
    }

    fn start(&mut self) {
        let registry = self.registry.clone();
        let work = self.work.clone();
        registry.running.fetch_add(1, Ordering::Relaxed);

        let thread = std::thread::Builder::new().name("schema-registry".into()).spawn(move || {
            let answer = Client::new(&registry).and_then(|client| work(&client));
            registry.running.fetch_sub(1, Ordering::Relaxed);
            answer
        });

        match thread {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => {
                self.registry.running.fetch_sub(1, Ordering::Relaxed);
                self.last = Some((Err(format!("cannot start a thread: {error}")), Instant::now()));
            }
        }
    }
}

/// Schemas by id, for all cores.
pub struct SchemaCache {
    registry: Arc<Registry>,
    subject: Option<String>,
    misses: Arc<AtomicUsize>,
    requests: Mutex<BTreeMap<SchemaId, Request<Option<Arc<Registered>>>>>,
}

impl SchemaCache {
    pub fn new(registry: Arc<Registry>, subject: Option<String>) -> Self {
        Self { registry, subject, misses: Arc::default(), requests: Mutex::default() }
    }

    pub fn get(&self, id: SchemaId) -> Result<RequestStatus<Option<Arc<Registered>>>> {
        // The registry's ids are Java `int`s.
        if matches!(id, SchemaId::Number(number) if i32::try_from(number).is_err()) {
            return Ok(RequestStatus::Ready(None));
        }

        let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        if requests.len() == SCHEMAS_MAX && !requests.contains_key(&id) {
            requests.retain(|_, request| request.thread.is_some());
            if requests.len() == SCHEMAS_MAX {
                return Ok(RequestStatus::Pending(self.registry.to_string()));
            }
        }

        let request = requests.entry(id).or_insert_with(|| {
            let subject = self.subject.clone();
            let misses = self.misses.clone();
            let was_missing = AtomicBool::new(false);
            Request::new(self.registry.clone(), move |client| {
                let since = Instant::now();
                loop {
                    let found = client.schema(id, subject.as_deref())?;
                    if found.is_some()
                        || was_missing.load(Ordering::Relaxed)
                        || misses.load(Ordering::Relaxed) >= GRACE_MISSES_MAX
                    {
                        return Ok(found.map(Arc::new));
                    }

                    std::thread::sleep(NEW_ID_RETRY);
                    if since.elapsed() >= NEW_ID_GRACE {
                        was_missing.store(true, Ordering::Relaxed);
                        misses.fetch_add(1, Ordering::Relaxed);
                    }
                }
            })
        });

        request.last.take_if(|(answer, since)| matches!(answer, Ok(None)) && since.elapsed() >= MISSING_FOR);
        request.poll()
    }
}

//! Non-blocking registry requests: a thread makes the call, and the caller polls for the result.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tiderace_base::error::Result;

use super::Registered;
use super::client::{Answer, Client, Failure, Registry};

/// The maximum number of cached schemas per table.
pub const SCHEMAS_MAX: usize = 1024;
/// The maximum number of in-flight requests per table.
const RUNNING_MAX: usize = 8;
/// The pause after a failure.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a missing id is cached. The registry may assign it later.
const MISSING_FOR: Duration = Duration::from_secs(1);

pub enum RequestStatus<T> {
    Has(T),
    /// Still waiting; names the registry and its last failure.
    Waits(String),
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
                Err(Failure::Away(why)) => Err(why),
                Err(Failure::Final(error)) => return Err(error),
            };
            if let (Err(why), None) = (&ended, &self.last) {
                tracing::warn!("waiting for {}: {why}", self.registry);
            }
            self.last = Some((ended, Instant::now()));
        }
        let (waits, is_due) = match &self.last {
            Some((Ok(answer), _)) => return Ok(RequestStatus::Has(answer.clone())),
            Some((Err(why), since)) => (format!("{}: {why}", self.registry), since.elapsed() >= PAUSE),
            None => (self.registry.to_string(), true),
        };
        if is_due && self.thread.is_none() && self.registry.running.load(Ordering::Relaxed) < RUNNING_MAX {
            self.start();
        }
        Ok(RequestStatus::Waits(waits))
    }

    fn start(&mut self) {
        let (registry, work) = (self.registry.clone(), self.work.clone());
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
                self.last = Some((Err(format!("no thread can be started: {error}")), Instant::now()));
            }
        }
    }
}

/// Schemas by id, for all cores.
pub struct SchemaCache {
    registry: Arc<Registry>,
    requests: Mutex<BTreeMap<u32, Request<Option<Arc<Registered>>>>>,
}

impl SchemaCache {
    pub fn new(registry: Arc<Registry>) -> Self {
        Self { registry, requests: Mutex::default() }
    }

    pub fn get(&self, id: u32) -> Result<RequestStatus<Option<Arc<Registered>>>> {
        // The registry's ids are Java `int`s.
        if i32::try_from(id).is_err() {
            return Ok(RequestStatus::Has(None));
        }
        let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        if requests.len() == SCHEMAS_MAX && !requests.contains_key(&id) {
            requests.retain(|_, request| request.thread.is_some());
            if requests.len() == SCHEMAS_MAX {
                return Ok(RequestStatus::Waits(self.registry.to_string()));
            }
        }
        let request = requests.entry(id).or_insert_with(|| {
            Request::new(self.registry.clone(), move |client| {
                let found = client.call(&["schemas", "ids", &id.to_string()], None, None)?;
                found.map(|answer| client.complete(&answer).map(Arc::new)).transpose()
            })
        });
        request.last.take_if(|(answer, since)| matches!(answer, Ok(None)) && since.elapsed() >= MISSING_FOR);
        request.poll()
    }
}

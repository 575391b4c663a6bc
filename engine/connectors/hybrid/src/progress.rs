//! A worker's phase and progress, for its log and status.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::connect::ConnectorStatus;
use crate::lock;

const LOG_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    #[default]
    Starting,
    Indexing,
    Reading,
    Live,
}

/// Of this run and worker.
#[derive(Default)]
pub struct Counts {
    pub indexed: u64,
    pub read: u64,
    /// Rows of the history that are left to the topic.
    pub after_switch: u64,
    /// Rows of the topic that are left to the history.
    pub before_switch: u64,
}

#[derive(Default)]
struct State {
    activity: Activity,
    counts: Counts,
    logged: Option<Instant>,
}

impl State {
    fn describe(&self) -> String {
        let Counts { indexed, read, .. } = self.counts;
        match self.activity {
            Activity::Starting | Activity::Indexing => format!("indexing the history: {indexed} rows so far"),
            Activity::Reading if read < indexed => format!("reading the history: {read} of {indexed} rows"),
            Activity::Reading => "waiting for all cores to finish the history".to_owned(),
            Activity::Live => "the history is finished; reading the topic".to_owned(),
        }
    }
}

#[derive(Default)]
pub struct Progress(Mutex<State>);

impl Progress {
    pub fn count(&self, count: impl FnOnce(&mut Counts)) {
        count(&mut lock(&self.0).counts);
    }

    /// Logs when the first core begins an activity, and now and then while it lasts.
    pub fn note(&self, table: &str, activity: Activity) {
        let mut state = lock(&self.0);
        if activity > state.activity || state.logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL) {
            state.activity = state.activity.max(activity);
            state.logged = Some(Instant::now());
            let text = state.describe();
            drop(state);
            tracing::info!(table, "{text}");
        }
    }

    /// `None` after the switch.
    pub fn describe(&self) -> Option<String> {
        let state = lock(&self.0);
        (state.activity != Activity::Live).then(|| state.describe())
    }

    /// Completes the status of the live source.
    pub fn add_to(&self, status: &mut ConnectorStatus) {
        let State { activity, counts, .. } = &*lock(&self.0);
        if *activity != Activity::Live {
            status.behind = Some(counts.indexed.saturating_sub(counts.read));
        }
        status.counts.extend([("after_switch", counts.after_switch), ("before_switch", counts.before_switch)]);
    }
}

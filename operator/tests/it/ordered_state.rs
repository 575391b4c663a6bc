//! The state of workers that follow the operator's orders: checkpoints on their volumes or in a bucket, pins and restores.
//!
//! A state is only a number, its lineage, which changes when a start drops it. It fits all statements with the same `GROUP BY`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tiderace_crds::admin::v1::{
    CHECKPOINT_FORMAT, OperatorChange, PlanCheckReply, StartOrder, StartSource, StartedFrom, StateDiff, StateOutcome, StatePolicy,
};

/// The termination message of a worker that would have to drop state.
const MISMATCH: &str = "TR-4002: the checkpoint does not fit the job";
/// The termination message of a worker that lacks a part of its checkpoint.
const LOST: &str = "TR-5003: the volume has no checkpoint";
/// Stands for the wait of a worker whose order has no snapshot.
const NO_SNAPSHOT: &str = "TR-4011: there is no snapshot";
/// The termination message of a worker that finds the checkpoints of [`OrderedState::stranger`].
const IN_USE: &str = "TR-4013: the bucket has the checkpoints of another job";
/// The key of the checkpoint in the bucket.
const BUCKET: &str = "bucket";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub lineage: u32,
    pub statements: String,
    version: u64,
    workers: usize,
    from: StartedFrom,
    restores: Vec<String>,
}

/// The state that the workers of an epoch have loaded.
#[derive(Clone, Debug)]
pub struct Start {
    pub lineage: u32,
    pub from: StartedFrom,
    /// The IDs of the restores that led to it.
    restores: Vec<String>,
}

#[derive(Default)]
pub struct OrderedState {
    /// Whether the workers of current images follow orders.
    pub is_on: bool,
    /// Whether the images that follow orders are of version 0.2.
    pub has_format_3: bool,
    /// Whether checkpoints go to a bucket.
    pub is_shared: bool,
    /// Whether workers write a checkpoint only when they are drained.
    pub holds_checkpoints: bool,
    /// What workers that drop state advise instead of their pin.
    pub advice: Option<String>,
    /// Another job that owns the bucket.
    pub stranger: Option<String>,
    /// By the uid of a claim.
    pub stored: BTreeMap<String, Checkpoint>,
    pins: BTreeMap<String, Checkpoint>,
    /// The lineage that every snapshot holds.
    pub snapshot: u32,
    /// The URIs of the restores that were committed.
    pub restores: Vec<String>,
    lineages: u32,
    versions: u64,
}

pub fn order_of(pod: &Value) -> Option<StartOrder> {
    let variables = pod["spec"]["containers"][0]["env"].as_array()?;
    serde_json::from_str(variables.iter().find(|v| v["name"] == "TIDERACE_START")?["value"].as_str()?).ok()
}

fn fits(old: &str, new: &str) -> bool {
    old.split_once("GROUP BY").map(|(_, key)| key) == new.split_once("GROUP BY").map(|(_, key)| key)
}

fn dropped() -> OperatorChange {
    OperatorChange::new("aggregate 1", "dropped", "its key changed")
}

impl OrderedState {
    pub fn format(&self) -> u32 {
        if self.has_format_3 { 3 } else { CHECKPOINT_FORMAT }
    }

    fn keys(&self, volumes: &[String]) -> Vec<String> {
        if self.is_shared { vec![BUCKET.to_owned()] } else { volumes.to_vec() }
    }

    /// The newest checkpoint, as worker 0 finds it.
    pub fn newest(&self, volumes: &[String]) -> Option<&Checkpoint> {
        self.stored.get(self.keys(volumes).first()?)
    }

    /// Adds to a check's reply what a current image says about state.
    pub fn compare(&self, reply: &mut PlanCheckReply, statements: &str, previous: Option<&str>) {
        if self.is_on {
            reply.checkpoint_format = Some(self.format());
            reply.state = previous.map(|previous| match fits(previous, statements) {
                true => StateDiff::default(),
                false => StateDiff::new(StateOutcome::Dropped, vec![dropped()]),
            });
        }
    }

    /// Whether the order needs no other volumes than those of its workers.
    pub fn is_done(&self, order: &StartOrder, volumes: &[String]) -> bool {
        self.newest(volumes).is_some_and(|newest| newest.from.order_id == order.id)
    }

    /// Loads the state from the volumes of all pods, by ordinal; otherwise says why the workers fail.
    pub fn start(&mut self, order: &StartOrder, statements: &str, volumes: &[String]) -> Result<Start, &'static str> {
        let newest = self.newest(volumes).cloned();
        let is_whole = |newest: &Checkpoint| {
            let has_part = |volume: &&String| self.stored.get(*volume).is_some_and(|part| part.version == newest.version);
            self.is_shared || volumes.iter().filter(has_part).count() == newest.workers
        };

        let is_done = self.is_done(order, volumes);
        let mut restores = newest.as_ref().map(|newest| newest.restores.clone()).unwrap_or_default();
        let restore = order.restore.as_ref().filter(|restore| !is_done && !restores.contains(&restore.id));
        restores.extend(restore.map(|restore| restore.id.clone()));
        if restore.is_some_and(|restore| restore.uri.is_empty()) {
            return Err(NO_SNAPSHOT);
        }
        if self.stranger.is_some() && self.stranger != order.take_over_from {
            return Err(IN_USE);
        }

        self.stranger = None;
        if restore.is_none() && newest.as_ref().map_or(order.expects_state, |newest| !is_whole(newest)) {
            return Err(LOST);
        }

        let mut from = StartedFrom::new(&order.id, StartSource::Checkpoint, "resumed from the newest checkpoint");
        from.checkpoint = newest.as_ref().map(|newest| newest.version);

        let is_kept = |newest: &Checkpoint| match order.state {
            StatePolicy::Stateless => newest.statements == statements,
            _ => fits(&newest.statements, statements),
        };
        let lineage = match (&newest, restore) {
            (Some(newest), _) if is_done => {
                from.pin = newest.from.pin.clone();
                from.dropped = newest.from.dropped.clone();
                from.is_committed = true;
                return Ok(Start { lineage: newest.lineage, from, restores });
            }
            (_, Some(restore)) => {
                from.source = StartSource::Savepoint;
                from.uri = Some(restore.uri.clone());
                restore.uri.strip_prefix("pin:").map_or(self.snapshot, |pin| self.pins[pin].lineage)
            }
            (Some(newest), None) if is_kept(newest) => newest.lineage,
            (Some(_), None) if order.state == StatePolicy::Keep => return Err(MISMATCH),
            (_, None) => {
                from.source = StartSource::Empty;
                from.message = "started with empty state".to_owned();
                from.changes.extend(newest.as_ref().map(|_| dropped()));
                from.dropped.extend(newest.as_ref().map(|_| dropped().name));
                from.advice.clone_from(&self.advice);
                self.lineages += 1;
                self.lineages
            }
        };

        if let Some(newest) = newest {
            from.pin = order.pin.clone().or_else(|| (newest.lineage != lineage).then(|| format!("before-{}", order.id)));
            self.pins.extend(from.pin.clone().map(|pin| (pin, newest)));
        }

        Ok(Start { lineage, from, restores })
    }

    /// Fills the only empty volume from the copies on the others; with consent, all of them.
    pub fn fetch_missing_part(&mut self, order: &StartOrder, volumes: &[String]) {
        // A worker that a rescale adds has no part yet.
        let parts = volumes.iter().filter_map(|volume| Some(self.stored.get(volume)?.workers)).max().unwrap_or(0);
        let (full, empty): (Vec<_>, Vec<_>) = volumes.iter().take(parts).partition(|volume| self.stored.contains_key(*volume));
        let Some(full) = full.first().filter(|_| empty.len() == 1 || order.resume_from_copies.is_some()) else { return };
        for empty in empty {
            self.stored.insert(empty.clone(), self.stored[*full].clone());
        }
    }

    /// Writes a checkpoint to the volumes of the workers.
    pub fn commit(&mut self, start: &Start, statements: &str, volumes: &[String]) {
        self.versions += 1;
        self.restores.extend(start.from.uri.clone().filter(|_| !start.from.is_committed));

        let Start { lineage, from, restores } = start.clone();
        let checkpoint = Checkpoint {
            lineage,
            statements: statements.to_owned(),
            version: self.versions,
            workers: volumes.len(),
            from,
            restores,
        };

        for key in self.keys(volumes) {
            self.stored.insert(key, checkpoint.clone());
        }
    }

    /// Leaves a checkpoint on a volume as a worker of version 0.1 does.
    pub fn leave(&mut self, volume: &str, statements: &str) {
        self.lineages += 1;
        let start = Start { lineage: self.lineages, from: StartedFrom::default(), restores: Vec::new() };
        self.commit(&start, statements, &[volume.to_owned()]);
    }
}

/// The view of worker `host`, which does the work of the `lost` ones.
pub fn view(host: usize, lost: &[usize]) -> Value {
    let peers: Vec<Value> =
        lost.iter().map(|ordinal| json!({"ordinal": ordinal, "hostedBy": host, "missingSinceMs": 0})).collect();
    json!({"ordinal": host, "workers": peers})
}

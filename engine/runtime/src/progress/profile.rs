//! Optional profiling for `EXPLAIN ANALYZE`: each node's time and most frequent keys.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arrow::array::{ArrayRef, RecordBatch};

use crate::error::Result;
use crate::graph::{Graph, Route};
use crate::key::{KeyCodec, Keys};
use crate::operators::Port;

/// Hot keys reported per node.
const HOT_KEYS_MAX: usize = 3;
/// Keys tracked per input and core. A count is too low by at most 2 in this many of the input's rows.
const COUNTED_KEYS_MAX: usize = 8192;
/// A longer key is counted by its hash, and not kept.
const KEY_BYTES_MAX: usize = 256;

/// A node's profile, aggregated over all cores.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeProfile {
    /// The time that cores spent in its calls.
    pub busy: Duration,
    /// The sum of its peak state size on each core, bytes.
    pub peak_state_bytes: u64,
    /// The most frequent keys by which rows were routed to it, in descending order.
    pub hot_keys: Vec<HotKey>,
}

/// A key with more than one row.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HotKey {
    /// The input on which the rows arrived.
    pub port: Port,
    /// One row of the key's columns; no columns if it is too long to be kept.
    pub key: Vec<ArrayRef>,
    /// A lower bound on the number of rows with this key.
    pub rows: u64,
}

/// Collects each core's measurements when the core ends.
#[derive(Debug, Default)]
pub struct Profile {
    nodes: Mutex<Vec<NodeProfile>>,
}

impl Profile {
    /// Each node in the order of the graph; complete once the job has ended.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeProfile> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The frequent keys of one input (Misra, Gries, "Finding repeated elements").
struct KeyCounts {
    codec: KeyCodec,
    by_hash: HashMap<u64, (u64, Option<Vec<u8>>)>,
}

impl KeyCounts {
    fn add(&mut self, keys: &Keys) {
        for (row, hash) in keys.hashes.iter().enumerate() {
            let kept = || (keys.key(row).len() <= KEY_BYTES_MAX).then(|| keys.key(row).to_vec());
            self.by_hash.entry(*hash).or_insert_with(|| (0, kept())).0 += 1;
            if self.by_hash.len() > COUNTED_KEYS_MAX {
                let mut counts: Vec<u64> = self.by_hash.values().map(|(count, _)| *count).collect();
                let median = *counts.select_nth_unstable(COUNTED_KEYS_MAX / 2).1;
                self.by_hash.retain(|_, (count, _)| {
                    *count = count.saturating_sub(median);
                    *count > 0
                });
            }
        }
    }
}

/// One core's measurements.
pub(crate) struct Profiler {
    graph: Arc<Graph>,
    shared: Arc<Profile>,
    nodes: Vec<NodeProfile>,
    counts: HashMap<(usize, Port), KeyCounts>,
    keys: Keys,
}

impl Profiler {
    pub(crate) fn new(graph: Arc<Graph>, shared: Arc<Profile>) -> Self {
        let nodes = vec![NodeProfile::default(); graph.nodes.len()];
        Self { graph, shared, nodes, counts: HashMap::new(), keys: Keys::default() }
    }

    /// Records the size of a node's state after a call.
    pub(crate) fn note_state(&mut self, at: usize, state_bytes: i64) {
        let node = &mut self.nodes[at];
        node.peak_state_bytes = node.peak_state_bytes.max(u64::try_from(state_bytes).unwrap_or(0));
    }

    /// Counts the keys of a node's input rows.
    pub(crate) fn count_keys(&mut self, at: usize, port: Port, rows: &RecordBatch) -> Result<()> {
        let Some(Route::Hash(columns)) = self.graph.nodes[at].inputs.get(port).map(|input| &input.route) else { return Ok(()) };
        let codec = KeyCodec::new(rows.schema_ref(), columns)?;
        let counts = self.counts.entry((at, port)).or_insert_with(|| KeyCounts { codec, by_hash: HashMap::new() });
        counts.codec.encode(rows, &mut self.keys)?;
        counts.add(&self.keys);
        Ok(())
    }

    /// Adds this core's part to the job's profile. A key is routed to one core only, so no counts are added up.
    pub(crate) fn finish(mut self, busy: impl Iterator<Item = Duration>) -> Result<()> {
        for ((at, port), counts) in self.counts {
            let mut most: Vec<_> = counts.by_hash.into_values().filter(|(rows, _)| *rows > 1).collect();
            most.sort_unstable_by(|a, b| b.cmp(a));
            for (rows, key) in most.into_iter().take(HOT_KEYS_MAX) {
                let key = key.map(|key| counts.codec.decode(std::iter::once(key.as_slice()))).transpose()?;
                self.nodes[at].hot_keys.push(HotKey { port, key: key.unwrap_or_default(), rows });
            }
        }

        let mut all = self.shared.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        all.resize_with(self.nodes.len(), NodeProfile::default);

        for ((sum, own), busy) in all.iter_mut().zip(self.nodes).zip(busy) {
            sum.busy += busy;
            sum.peak_state_bytes += own.peak_state_bytes;
            sum.hot_keys.extend(own.hot_keys);
            sum.hot_keys.sort_by_key(|key| (Reverse(key.rows), key.port));
            sum.hot_keys.truncate(HOT_KEYS_MAX);
        }

        Ok(())
    }
}

//! The last few small steps as columns, so that each is decoded once for all of its subscribers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};

use arrow::array::RecordBatch;
use tiderace_base::error::Result;
use tiderace_base::sync::lock;

use super::order::Decoder;
use super::run::Run;

pub(crate) const STEP_BYTES_MAX: usize = if cfg!(test) { 512 } else { 256 << 10 };
const STEPS_MAX: usize = 8;

/// The rows with their weights; deletions come first.
pub(crate) type Decoded = Arc<(RecordBatch, Vec<i64>)>;

#[derive(Default)]
pub(crate) struct DecodedSteps(Mutex<VecDeque<(Weak<Run>, Decoded)>>);

impl DecodedSteps {
    pub fn get(&self, changes: &Arc<Run>, decoder: &Decoder) -> Result<Decoded> {
        let mut steps = lock(&self.0);
        if let Some((_, decoded)) = steps.iter().find(|(run, _)| run.as_ptr() == Arc::as_ptr(changes)) {
            return Ok(decoded.clone());
        }

        let blocks = changes.blocks().collect::<Result<Vec<_>>>()?;
        let mut entries = Vec::from_iter(blocks.iter().flat_map(|block| block.entries()));
        entries.sort_by_key(|(_, weight)| *weight > 0);

        let rows = decoder.decode(entries.iter().map(|(row, _)| *row))?;
        steps.push_front((Arc::downgrade(changes), Arc::new((rows, entries.iter().map(|(_, weight)| *weight).collect()))));
        steps.truncate(STEPS_MAX);
        Ok(steps[0].1.clone())
    }
}

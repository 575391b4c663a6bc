//! Weighted rows as the sum of a few runs, which are merged by size.

use std::sync::Arc;

use tiderace_base::error::Result;

use super::merge::{ALL, Sum};
use super::run::{Run, RunBuilder};
use super::space::Space;

/// A run is more than this many times as large as the next one.
const SIZE_RATIO: usize = 2;

/// Clones share their runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Levels {
    /// From the largest to the smallest.
    pub runs: Vec<Arc<Run>>,
}

impl Levels {
    pub fn sum(&self) -> Sum<'_> {
        Sum::of(&self.runs)
    }

    pub fn add(&mut self, run: Arc<Run>, space: &Arc<Space>) -> Result<()> {
        if run.is_empty() {
            return Ok(());
        }

        let mut first = self.runs.len();
        let mut bytes = run.bytes();
        while first > 0 && self.runs[first - 1].bytes() <= SIZE_RATIO * bytes {
            first -= 1;
            bytes += self.runs[first].bytes();
        }
        self.runs.push(run);
        self.merge_from(first, space)
    }

    /// Leaves at most one run.
    pub fn compact(&mut self, space: &Arc<Space>) -> Result<()> {
        self.merge_from(0, space)
    }

    fn merge_from(&mut self, first: usize, space: &Arc<Space>) -> Result<()> {
        if self.runs.len() > first + 1 {
            let mut merged = RunBuilder::new(space);
            Sum::of(&self.runs[first..]).visit(ALL, false, |entry| {
                merged.push(entry);
                true
            })?;
            self.runs.splice(first.., Some(merged.finish()).filter(|run| !run.is_empty()));
        }

        Ok(())
    }

    /// What was added since `earlier`. It has only the runs that the two don't share.
    pub fn since<'a>(&'a self, earlier: &'a Self) -> Sum<'a> {
        let shared = self.runs.iter().zip(&earlier.runs).take_while(|(a, b)| Arc::ptr_eq(a, b)).count();
        Sum { added: &self.runs[shared..], removed: &earlier.runs[shared..] }
    }
}

//! Keeps late retractions out of the late-row sink, which never received the matching inserts.

use super::rank::take_delta;
use super::{EpochMark, OpCx, Operator, Output, Port, Progress};
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;

/// Stateless steps that get only the inserts of their input. The upstream node has counted all rows as late.
pub struct LateInserts(pub Box<dyn Operator>);

impl Operator for LateInserts {
    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        if let Weights::Signed(weights) = &batch.weights {
            let inserts: Vec<u32> = (0..weights.len() as u32).filter(|row| weights[*row as usize] > 0).collect();
            batch = take_delta(&batch, &inserts)?;
        }
        if batch.num_rows() == 0 { Ok(()) } else { self.0.on_delta(port, batch, cx, out) }
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        self.0.on_mark(mark, cx, out)
    }
}

//! An input whose event time nobody waits for.

use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::operators::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, Watermark};

/// Passes rows on with the greatest watermark, so that its reader goes by its other inputs. A table that is joined by processing time
/// would otherwise keep all windows behind the join open.
#[derive(Clone, Copy, Debug)]
pub struct Untimed;

impl Operator for Untimed {
    fn output_watermark(&self, _input: Watermark) -> Watermark {
        Watermark::MAX
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, _cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        out.emit(PORT_MAIN, batch);
        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}

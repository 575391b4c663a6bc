//! An input whose event time is ignored.

use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, Watermark};

/// Forwards rows with the maximum watermark, so that its reader follows its other inputs. A table that is joined by processing
/// time would otherwise keep all windows downstream of the join open.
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

//! A source's part in reading files in [steps](crate::cores::steps).

use super::{Ending, SourceStage};
use crate::operators::Watermark;

/// When a source on one core announces its watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// At each tick.
    Clock,
    /// At the end of each step.
    Steps,
    /// Only at its end: another core reads all input in steps, and a mark from here must not hold its watermarks back.
    NoInput,
}

/// The watermarks of a source that is read in steps.
#[derive(Debug)]
pub(super) struct Steps {
    /// As of the end of the last step.
    pub watermark: Watermark,
    /// As of the last row.
    reached: Watermark,
    /// Whether the rows that are being taken complete a step.
    is_ending: bool,
    /// Whether it is the source that may read.
    is_chosen: bool,
}

impl Steps {
    pub fn new(watermark: Watermark, reached: Watermark) -> Self {
        Self { watermark, reached: reached.max(watermark), is_ending: false, is_chosen: false }
    }

    /// Notes that the rows that are being taken complete a step.
    pub fn end(&mut self) {
        self.is_ending = true;
    }

    /// Notes the watermark after those rows.
    pub fn advance(&mut self, reached: Watermark, is_finished: bool) {
        self.reached = self.reached.max(reached);
        if std::mem::take(&mut self.is_ending) || is_finished {
            self.watermark = self.reached;
        }
    }
}

impl SourceStage {
    /// The watermark at the end of its last step, if it is read in steps.
    pub fn step_watermark(&self) -> Option<Watermark> {
        self.steps.as_ref().map(|steps| steps.watermark)
    }

    /// Sets whether it is the one of the sources with steps that may read.
    pub fn set_chosen(&mut self, is_chosen: bool) {
        // A resumed source that had finished only has to say so again.
        if let Some(steps) = &mut self.steps {
            steps.is_chosen = is_chosen || steps.watermark == Watermark::MAX;
        }
    }

    /// Whether it must not read now: it is another source's turn, or the last step has not been announced.
    pub(super) fn waits_for_turn(&self) -> bool {
        self.steps.as_ref().is_some_and(|steps| !steps.is_chosen || self.ends_early)
    }

    /// Whether it has ended, or has a watermark that the next step's rows must follow.
    pub fn needs_mark(&self) -> bool {
        self.has_ended() || self.step_watermark().is_some_and(|watermark| watermark > self.watermark)
    }

    /// Makes the current epoch due.
    pub fn end_epoch_early(&mut self) {
        self.ends_early = true;
    }

    /// Whether it reads no more.
    pub fn has_ended(&self) -> bool {
        self.ending.is_some()
    }

    /// Whether it ended because the job was stopped.
    pub fn was_stopped(&self) -> bool {
        self.ending == Some(Ending::Stopped)
    }

    /// Stops without taking what its reader has read ahead.
    pub fn abandon(&mut self) {
        self.ending.get_or_insert(Ending::Stopped);
    }

    /// The watermark that an unfinished step has reached.
    pub(super) fn reached_in_step(&self) -> Option<Watermark> {
        self.steps.as_ref().map(|steps| steps.reached).filter(|reached| *reached > self.watermark)
    }
}

//! Bounds what operators buffer during an epoch, in jobs with a state directory.
//!
//! An operator whose buffer is full takes no more rows until the epoch's end is due. Back-pressure holds the sources of all cores
//! meanwhile, so that only queued rows follow. The mark is behind those rows: a pause ends by the clock, never by the mark.

use super::{Core, Stage};
use crate::ids::Epoch;

/// The longest pause, µs. With longer ticks, a job that waited for the rest of each would hardly move.
const PAUSE_US_MAX: i64 = 10_000_000;

/// An operator pauses at most once in an epoch.
#[derive(Debug, Default)]
pub(super) struct Pause {
    epoch: Option<Epoch>,
    until_us: Option<i64>,
}

impl Pause {
    /// When the current pause ends, if there is one.
    pub fn until_us(&self) -> Option<i64> {
        self.until_us
    }
}

impl Core {
    /// Begins and ends pauses. Returns whether any operator is paused.
    pub(super) fn update_pauses(&mut self, now_us: i64) -> bool {
        let Some((_, bytes_max)) = self.state.epoch_buffer_limit() else { return false };
        // Waiting doesn't help if readers end the epochs.
        let follows_clock =
            self.nodes.iter().any(|node| matches!(&node.stage, Stage::Source(source) if source.due_us() < i64::MAX));
        let may_pause = follows_clock && !self.control.is_stopped();

        let mut is_any_paused = false;
        for (node, inbox) in self.nodes.iter_mut().zip(&self.inboxes) {
            let Stage::Operator(operator) = &node.stage else { continue };
            let pause = &mut node.pause;
            if pause.epoch != Some(inbox.epoch()) {
                pause.until_us = None;
                if operator.epoch_bytes() > bytes_max {
                    let until_us = inbox.time_us().saturating_add(self.tick_us).min(now_us.saturating_add(PAUSE_US_MAX));
                    *pause = Pause { epoch: Some(inbox.epoch()), until_us: Some(until_us) };
                }
            }

            pause.until_us = pause.until_us.filter(|until_us| may_pause && now_us < *until_us);
            is_any_paused |= pause.until_us.is_some();
        }

        is_any_paused
    }
}

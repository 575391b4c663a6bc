//! Lets a reader on the core say that it has input, so that the core needn't poll it while it is idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use super::SourceStage;
use crate::connect::SourceReader;
use crate::control::Control;
use crate::ids::CoreId;

struct Signal {
    is_set: AtomicBool,
    control: Arc<Control>,
    core: CoreId,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        // Whoever feeds an inline core runs it next.
        if !self.control.is_inline {
            self.control.wake_core(self.core);
        }
    }
}

/// The core's side of [`SourceReader::set_waker`].
pub(super) struct CoreWaker {
    signal: Arc<Signal>,
    /// The reader's last poll was idle, and the source hasn't been held back since.
    pub is_waiting: bool,
}

impl SourceStage {
    /// Whether it has taken all input that its reader has announced. A reader without a waker announces none.
    pub fn is_drained(&self) -> bool {
        self.has_ended() || self.waker.as_ref().is_none_or(|waker| waker.is_waiting && !waker.has_news())
    }
}

impl CoreWaker {
    /// `None` if the reader must be polled.
    pub fn offer(reader: &mut dyn SourceReader, control: &Arc<Control>, core: CoreId) -> Option<Self> {
        let signal = Arc::new(Signal { is_set: AtomicBool::new(false), control: control.clone(), core });
        reader.set_waker(&Waker::from(signal.clone())).then_some(Self { signal, is_waiting: false })
    }

    pub fn has_news(&self) -> bool {
        self.is_waiting && self.signal.is_set.load(Ordering::Acquire)
    }

    /// Whether the reader may have input. If so, it must be polled next.
    pub fn take(&mut self) -> bool {
        if self.is_waiting && !self.has_news() {
            return false;
        }
        self.is_waiting = false;
        // A swap, so that the poll sees the input of every signal that this clears.
        self.signal.is_set.swap(false, Ordering::AcqRel);
        true
    }
}

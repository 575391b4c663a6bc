//! A reader on a thread of its own, and the ring from that thread to its core.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rtrb::{Consumer, Producer, RingBuffer};
use serde_json::Value;

use crate::batch::rows_bytes;
use crate::checkpoint::SharedPosition;
use crate::connect::{EventTime, Rejected, SourceEvent, SourcePoll, SourceReader};
use crate::control::{Control, IoThread};
use crate::error::Result;
use crate::graph::NodeSpec;
use crate::ids::{CoreId, SplitId};
use crate::wake::Wake;

use super::poll_size::{RowLimits, rows_to_ask};
use super::{Ending, SourceStep};

/// Messages about held splits that may wait for a reader's thread.
const HOLDS_MAX: usize = 4;
/// Bytes of rows that may be queued for the core before the reader waits.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// The shortest and the longest pause before an idle reader on its own thread is polled again. In between, the pause is a
/// twentieth of the time since its last rows.
pub(super) const IDLE_PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(100));

/// What a reader says about its splits besides their events. It applies after these.
#[derive(Default)]
pub(super) struct Reports {
    pub times: Vec<(SplitId, EventTime)>,
    /// The keys of splits that were opened.
    pub keys: Vec<(SplitId, u64)>,
}

impl Reports {
    /// Asks a reader after the poll that returned `events`.
    pub fn collect(&mut self, reader: &mut dyn SourceReader, events: &[SourceEvent], wants_keys: bool) {
        reader.event_time(&mut self.times);
        for event in events.iter().filter(|_| wants_keys) {
            if let SourceEvent::SplitOpened(split) = event {
                self.keys.extend(reader.split_key(*split).map(|key| (*split, key)));
            }
        }
    }
}

/// The result of a poll.
pub(super) struct Polls {
    /// Polls are counted from 1.
    number: u64,
    /// The reader's `bytes_read` before it read these events.
    pub read_before: u64,
    events: Vec<SourceEvent>,
    reports: Reports,
    rows: usize,
    bytes: usize,
    /// The change of the reader's position.
    changed: Vec<(u64, Value)>,
    ended_step: bool,
}

pub(super) enum IoMessage {
    Events(Polls),
    End(Ending),
}

pub(super) enum IoTaken {
    Some,
    /// Everything up to the end of a step.
    Step,
    Nothing,
    End(Ending),
}

#[derive(Debug, Default)]
pub(super) struct IoShared {
    wake: Wake,
    queued_bytes: AtomicUsize,
    queued_rows: Arc<AtomicUsize>,
    /// The core's [`RowLimits`].
    queued_rows_max: AtomicUsize,
    poll_rows_max: AtomicUsize,
    /// The number of the last poll that the core has taken.
    taken_polls: AtomicU64,
    /// The core's current epoch; 0 during the first.
    pub epoch: AtomicU64,
    /// The reader's last poll was empty.
    pub idle: AtomicBool,
    /// The reader's statistics as of its last poll.
    pub rows_left_out: AtomicU64,
    pub bytes_read: AtomicU64,
    closed: AtomicBool,
    /// The number of a split whose name the core needs, plus one; 0: none.
    nameless: AtomicU64,
    named: Mutex<Option<(SplitId, Option<String>)>>,
}

impl IoShared {
    /// The reader follows them from its next poll on.
    pub(super) fn set_limits(&self, limits: RowLimits) {
        self.poll_rows_max.store(limits.poll, Ordering::Relaxed);
        self.queued_rows_max.store(limits.queued, Ordering::Relaxed);
    }

    fn is_full(&self) -> bool {
        self.queued_bytes.load(Ordering::Relaxed) >= QUEUED_BYTES_MAX
            || self.queued_rows.load(Ordering::Relaxed) >= self.queued_rows_max.load(Ordering::Relaxed)
    }

    /// The name of a split, if the reader has reported it; else it is requested. Never waits.
    pub(super) fn split_name(&self, split: SplitId) -> Option<String> {
        match self.named.try_lock().as_deref() {
            Ok(Some((named, name))) if *named == split => name.clone(),
            _ => {
                self.nameless.store(u64::from(split.0) + 1, Ordering::Relaxed);
                None
            }
        }
    }

    /// Answers a pending request for a split's name.
    fn report_split_name(&self, reader: &dyn SourceReader) {
        let asked = self.nameless.swap(0, Ordering::Relaxed);
        if let Some(split) = asked.checked_sub(1).and_then(|number| u32::try_from(number).ok()).map(SplitId) {
            *self.named.lock().unwrap_or_else(PoisonError::into_inner) = Some((split, reader.split_name(split)));
        }
    }
}

/// The core's end of the ring from a reader's thread.
pub(super) struct IoReader {
    pub ring: Consumer<IoMessage>,
    holds: Producer<Vec<SplitId>>,
    pub shared: Arc<IoShared>,
    pub was_empty: bool,
    /// How many reports of event time the core has taken.
    pub time_reports: u64,
}

impl IoReader {
    pub(super) fn spawn(
        node: &NodeSpec,
        reader: Box<dyn SourceReader>,
        polls: PollOptions,
        polls_max: usize,
        control: &Arc<Control>,
    ) -> Result<Self> {
        let (producer, ring) = RingBuffer::new(polls_max);
        let (holds, reader_holds) = RingBuffer::new(HOLDS_MAX);
        let shared = Arc::new(IoShared { queued_rows: control.count_read_ahead(&node.name), ..IoShared::default() });
        shared.set_limits(RowLimits::FIRST);

        let io = shared.clone();
        let thread = IoThread { node: node.name.clone(), kind: "source", core: polls.core };
        let ends = ReaderEnds { ring: producer, holds: reader_holds };
        control.clone().spawn_io(thread, move |control| read_on(reader, ends, &io, polls, control))?;
        Ok(Self { ring, holds, shared, was_empty: false, time_reports: 0 })
    }

    /// Tells the reader which splits are held; `false`: the ring was full, try again.
    pub(super) fn hold(&mut self, splits: Vec<SplitId>) -> bool {
        let is_told = self.holds.push(splits).is_ok();
        self.shared.wake.notify();
        is_told
    }

    pub(super) fn take(
        &mut self,
        step: Option<SourceStep>,
        rows_max: usize,
        events: &mut Vec<SourceEvent>,
        reports: &mut Reports,
        position: &mut Option<SharedPosition>,
    ) -> IoTaken {
        match step {
            Some(SourceStep::Stop) => return IoTaken::End(Ending::Stopped),
            Some(SourceStep::Wait) => return IoTaken::Nothing,
            Some(SourceStep::Take) | None => {}
        }

        let mut rows = 0;
        let mut bytes = 0;
        let mut any = false;
        let mut ending = None;
        let mut ended_step = false;

        // The reader may refill the ring as fast as it is emptied, and alignment is checked only between calls.
        let mut polls_left = self.ring.buffer().capacity();
        while polls_left > 0 && rows < rows_max && ending.is_none() && !ended_step && !(any && step.is_some()) {
            polls_left -= 1;
            match self.ring.pop() {
                Ok(IoMessage::Events(handed)) => {
                    if handed.rows > 0 {
                        // Rows have arrived since, so the idle report is stale.
                        reports.times.retain(|(_, time)| *time != EventTime::Idle);
                    }

                    for event in &handed.events {
                        // Reports apply after all events, and one of an earlier poll would open the split again.
                        if let SourceEvent::SplitFinished(finished) = event {
                            reports.times.retain(|(split, _)| split != finished);
                        }
                    }

                    self.time_reports += handed.reports.times.len() as u64;
                    reports.times.extend(handed.reports.times);
                    reports.keys.extend(handed.reports.keys);
                    events.extend(handed.events);
                    rows += handed.rows;
                    bytes += handed.bytes;

                    if let Some(position) = position {
                        position.move_on(handed.changed.into_iter());
                    }
                    self.shared.taken_polls.store(handed.number, Ordering::Release);
                    any = true;
                    ended_step = handed.ended_step;
                }
                Ok(IoMessage::End(why)) => ending = Some(why),
                Err(_) => break,
            }
        }

        self.was_empty = !any && ending.is_none();
        if any {
            self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.shared.queued_rows.fetch_sub(rows, Ordering::Relaxed);
            self.shared.wake.notify();
        }

        match ending {
            Some(why) => IoTaken::End(why),
            None if ended_step => IoTaken::Step,
            None if any => IoTaken::Some,
            None => IoTaken::Nothing,
        }
    }
}

impl Drop for IoReader {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Release);
        self.shared.wake.notify();
    }
}

/// How a reader's thread polls.
#[derive(Clone, Copy)]
pub(super) struct PollOptions {
    pub core: CoreId,
    pub rows: usize,
    pub pause_max: Duration,
    pub keeps_position: bool,
    pub keeps_watermarks: bool,
    /// A position that moves without rows is handed over at once, as the external system waits for it.
    pub follows_checkpoints: bool,
    /// Exactly the polls that aren't idle become messages.
    pub is_in_lockstep: bool,
}

/// The thread's ends of the rings to and from its core.
struct ReaderEnds {
    ring: Producer<IoMessage>,
    holds: Consumer<Vec<SplitId>>,
}

/// The loop of a reader's thread: polls while there is capacity, until the input ends or the job is stopped or aborted.
fn read_on(
    mut reader: Box<dyn SourceReader>,
    ReaderEnds { mut ring, mut holds }: ReaderEnds,
    io: &IoShared,
    polls: PollOptions,
    control: &Control,
) -> Result<()> {
    let core = polls.core;
    let mut changed = Vec::new();
    let mut is_first = true;
    let mut last_rows = Instant::now();
    let mut number = 0;
    let mut rows_max = polls.rows;
    io.wake.attach();

    let is_over = || control.is_aborted() || io.closed.load(Ordering::Acquire);
    loop {
        while ring.is_full() || io.is_full() {
            if is_over() {
                return Ok(());
            }
            let has_room = || !ring.is_full() && !io.is_full();
            io.wake.sleep(Duration::from_millis(100), || has_room() || is_over());
        }

        if is_over() {
            return Ok(());
        }

        let mut ending = (control.is_stopped() && !reader.drain()).then_some(Ending::Stopped);
        if ending.is_none() {
            while let Ok(held) = holds.pop() {
                reader.hold(&held);
            }

            // The epoch is read last, so it is no earlier than that of these polls.
            let taken_polls = io.taken_polls.load(Ordering::Acquire);
            reader.acknowledge(taken_polls, io.epoch.load(Ordering::Acquire).max(1));
            number += 1;

            let asked = Instant::now();
            let mut events = Vec::new();
            let mut reports = Reports::default();
            let answer = reader.poll(rows_max.min(io.poll_rows_max.load(Ordering::Relaxed)), &mut events)?;
            reports.collect(&mut *reader, &events, polls.keeps_watermarks);

            let was_first = std::mem::take(&mut is_first);
            if was_first {
                control.has_opened();
            }

            if polls.keeps_position {
                reader.position(&mut changed);
            }
            io.idle.store(answer == SourcePoll::Idle, Ordering::Relaxed);
            io.rows_left_out.store(reader.rows_left_out(), Ordering::Relaxed);
            io.report_split_name(&*reader);

            let has_position = polls.follows_checkpoints && (was_first || !changed.is_empty());
            let is_empty = if polls.is_in_lockstep {
                answer == SourcePoll::Idle
            } else {
                events.is_empty() && reports.times.is_empty() && !has_position
            };

            if !is_empty {
                last_rows = asked;
                let sizes = events.iter().map(|event| match event {
                    SourceEvent::Rows(batch) => {
                        let rejected_bytes: usize = batch.rejected.iter().map(|bad| bad.raw.len() + size_of::<Rejected>()).sum();
                        (batch.rows.num_rows() + batch.rejected.len(), rows_bytes(&batch.rows) + rejected_bytes)
                    }
                    SourceEvent::SplitOpened(_) | SourceEvent::SplitFinished(_) => (0, 0),
                });

                let (rows, bytes) = sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
                io.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
                io.queued_rows.fetch_add(rows, Ordering::Relaxed);
                if rows > 0 {
                    rows_max = rows_to_ask(polls.rows, rows as u64, bytes as u64);
                }

                // A change of position without events goes with the next ones, as nothing was delivered in between.
                let changed = std::mem::take(&mut changed);
                let read_before = io.bytes_read.load(Ordering::Relaxed);
                let ended_step = reader.ended_step();
                hand_over(
                    &mut ring,
                    IoMessage::Events(Polls { number, read_before, events, reports, rows, bytes, changed, ended_step }),
                    io,
                    control,
                );

                control.wake_core(core);
            }

            io.bytes_read.store(reader.bytes_read(), Ordering::Release);
            match answer {
                SourcePoll::Finished => ending = Some(Ending::Finished),
                SourcePoll::Idle if is_empty && asked.elapsed() < Duration::from_millis(1) => {
                    // A reader that returns at once instead of waiting for input.
                    let pause = (last_rows.elapsed() / 20).clamp(IDLE_PAUSE.0, polls.pause_max);
                    io.wake.sleep(pause, || is_over() || control.is_stopped() || !holds.is_empty());
                }
                SourcePoll::Idle | SourcePoll::More => {}
            }
        }

        if let Some(why) = ending {
            hand_over(&mut ring, IoMessage::End(why), io, control);
            control.wake_core(core);
            return Ok(());
        }
    }
}

/// Pushes an item into the ring, waiting for space; gives up when the job is over.
fn hand_over(ring: &mut Producer<IoMessage>, mut handed: IoMessage, io: &IoShared, control: &Control) {
    while let Err(rtrb::PushError::Full(back)) = ring.push(handed) {
        if control.is_aborted() || io.closed.load(Ordering::Acquire) {
            return;
        }
        handed = back;
        io.wake
            .sleep(Duration::from_millis(100), || !ring.is_full() || control.is_aborted() || io.closed.load(Ordering::Acquire));
    }
}

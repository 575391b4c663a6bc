//! Advances the attempts of one partition, row by row.
//!
//! The scan finds only where matches start and end, so attempts that differ in their past can share threads. A match that is
//! final is then replayed alone, to find the variable of each of its rows.

use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::attempts::{Attempts, Point, Run, Thread};
use super::automaton::ACCEPT;
use super::matcher::{Matcher, Span};
use super::rows::PartitionRows;
use super::{CONTEXT_BYTES_MAX, PARTIAL_MATCHES_MAX, SUCCESSORS_MAX, Skip, has};
use crate::chain::refused;
use crate::error::{Code, Diagnostic, Result};
use crate::rank::{damaged, take_count};
use crate::state::push_varint;
use crate::{RowAccounts, RowPolicy};

/// So many threads of a run are searched for duplicates one by one; further ones are hashed.
const UNHASHED_THREADS: usize = 8;

const OVER_LIMIT_HINT: &str = "set 'on_error' to skip or dead_letter to give up that partition's oldest partial matches; or add or \
                               shorten WITHIN, make the conditions of repeated variables stricter, or partition by more columns";

/// A thread that takes the current row, unless its test fails.
struct Candidate {
    run: usize,
    /// With its context after the row.
    thread: Thread,
    test: Option<u32>,
}

/// The rows of one variable in a thread's past.
struct Segment {
    variable: usize,
    first: u64,
    before: Option<u32>,
}

/// Why [`Partition::advance`] has returned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Done,
    /// It needs the results of the queued tests.
    Testing,
    /// The operator's call is over.
    Interrupted,
}

/// What a partition has too much of.
#[derive(Clone, Copy)]
enum Limit {
    PartialMatches,
    ContextBytes,
}

impl Limit {
    fn message(self) -> String {
        let amount = match self {
            Self::PartialMatches => format!("{PARTIAL_MATCHES_MAX} partial matches"),
            Self::ContextBytes => format!("{} MiB of values in its partial matches", CONTEXT_BYTES_MAX >> 20),
        };
        format!("a partition of MATCH_RECOGNIZE has more than {amount}")
    }
}

#[derive(Default)]
pub(super) struct Partition {
    /// The numbers of its stored rows.
    pub stored: Range<u64>,
    pub timer_us: Option<i64>,
    /// [`Attempts::pending_us`] as it is stored.
    pub held_us: Option<i64>,
    pub scan: Attempts,
    /// The rows that the scan has taken.
    scanned: u64,
    replay: Attempts,
    /// The rest of the match that is being replayed.
    replaying: Range<u64>,
    segments: Vec<Segment>,
    spans: Vec<Span>,
    /// The row that waits for its tests.
    current: Option<Point>,
    candidates: Vec<Candidate>,
    /// The attempts after the current row.
    next: Attempts,
    seen: HashTable<Thread>,
    hasher: RandomState,
}

impl Partition {
    pub(super) fn read(&mut self, record: Option<&[u8]>) -> Result<()> {
        self.scanned = 0;
        self.timer_us = None;

        let mut rest = record.unwrap_or_default();
        if record.is_some() {
            let mut number = || take_count(&mut rest);
            self.scanned = number()?;
            self.timer_us = (number()? != 0).then_some(number()? as i64);
        }

        self.scan.read(rest)?;
        self.stored = self.needed_from()..self.scanned;
        self.held_us = self.scan.pending_us();
        Ok(())
    }

    pub(super) fn write(&self, record: &mut Vec<u8>) {
        record.clear();
        for number in [self.scanned, self.timer_us.is_some().into(), self.timer_us.unwrap_or(0) as u64] {
            push_varint(record, number);
        }
        self.scan.write(record);
    }

    /// The first row that an open attempt has.
    pub(super) fn needed_from(&self) -> u64 {
        self.scan.runs.front().map_or(self.scanned, |run| run.first.row)
    }

    /// The last time that a row of the oldest attempt can have; the end of the input without `WITHIN`.
    pub(super) fn deadline_us(&self, within_us: Option<i64>) -> Option<i64> {
        let first_us = self.scan.runs.front()?.first.time_us;
        Some(within_us.map_or(i64::MAX, |within_us| first_us.saturating_add(within_us - 1)))
    }

    /// Frees buffers that have grown, as a partition's object is reused for other keys.
    pub(super) fn shrink(&mut self) {
        const KEPT_MAX: usize = 64;
        if self.candidates.capacity().max(self.segments.capacity()).max(self.scan.threads.capacity()) > KEPT_MAX {
            *self = Self::default();
        }
    }

    /// Takes all rows, and then ends the attempts that no row after `complete_us` can extend.
    pub(super) fn advance(
        &mut self,
        matcher: &mut Matcher,
        rows: &mut PartitionRows<'_>,
        complete_us: i64,
        accounts: &mut RowAccounts,
    ) -> Result<Status> {
        loop {
            if let Some(point) = self.current.take() {
                self.take_row(point, matcher, rows, accounts)?;
            }

            if matcher.has_used_slice() {
                return Ok(Status::Interrupted);
            }

            matcher.work += 1;
            if self.replaying.is_empty() {
                let header = if self.scanned < rows.end() { Some(rows.get(self.scanned)?.header) } else { None };
                if self.settle(header.map_or(complete_us, |header| header.time_us.saturating_sub(1)), matcher, rows)? {
                    continue;
                }
                let Some(header) = header else { return Ok(Status::Done) };

                if header.flags & matcher.starts != 0 {
                    self.scan.open(Point { row: self.scanned, time_us: header.time_us }, &matcher.automaton.starts);
                } else if self.scan.runs.is_empty() {
                    self.scanned += 1;
                    continue;
                }
            }

            while let Some(limit) = self.offer_row(matcher, rows)? {
                // Halving keeps the number of offers small.
                self.reject_oldest(limit, self.scan.runs.len() / 2, usize::MAX, matcher, rows, accounts)?;
            }

            if self.candidates.iter().any(|candidate| candidate.test.is_some()) {
                return Ok(Status::Testing);
            }
        }
    }

    /// Removes one attempt whose result is final, if there is any, and begins the replay of its match.
    fn settle(&mut self, complete_us: i64, matcher: &Matcher, rows: &mut PartitionRows<'_>) -> Result<bool> {
        let is_over = self.deadline_us(matcher.plan.within_us).is_some_and(|deadline_us| deadline_us <= complete_us);
        // In the other modes, an earlier match may yet skip this one.
        let eligible = if matcher.plan.skip == Skip::ToNextRow { usize::MAX } else { 1 };
        let Some(at) = self.scan.runs.iter().take(eligible).position(|run| is_over || run.threads.is_empty()) else {
            return Ok(false);
        };

        if let Run { first, end: Some(end), .. } = self.scan.runs[at] {
            self.replaying = first.row..end.row + 1;
            self.segments.clear();
            self.replay.clear();
            self.replay.open(first, &matcher.automaton.starts);
        }

        self.scan.pop(at, rows)?;
        Ok(true)
    }

    /// Removes the oldest attempts of the scan until it has at most so many runs and threads. Each is a rejected row: its first.
    fn reject_oldest(
        &mut self,
        limit: Limit,
        runs_max: usize,
        threads_max: usize,
        matcher: &Matcher,
        rows: &mut PartitionRows<'_>,
        accounts: &mut RowAccounts,
    ) -> Result<()> {
        let mut threads: usize = self.scan.runs.iter().map(|run| run.threads.len()).sum();
        while self.scan.runs.len() > runs_max || threads > threads_max {
            if accounts.policy == RowPolicy::Fail {
                return Err(Diagnostic::new(Code::PatternFailed, limit.message()).hint(OVER_LIMIT_HINT));
            }

            let oldest = &self.scan.runs[0];
            if oldest.first.row == oldest.last {
                threads -= oldest.threads.len();
            }

            let first = matcher.format.decode([rows.get(oldest.first.row)?.values])?;
            let message = format!("{}, so no match starts at this row", limit.message());
            accounts.reject(refused(&first, 0, &accounts.node, Code::PatternFailed, message))?;
            self.scan.pop(0, rows)?;
        }

        Ok(())
    }

    /// Finds the candidates for the next row, and queues their tests. Gives up at a limit, which it returns.
    ///
    /// A replay has no limits, as the scan has passed them with the same attempt.
    fn offer_row(&mut self, matcher: &mut Matcher, rows: &mut PartitionRows<'_>) -> Result<Option<Limit>> {
        let is_replay = !self.replaying.is_empty();
        let (attempts, number) = if is_replay { (&self.replay, self.replaying.start) } else { (&self.scan, self.scanned) };
        let row = rows.get(number)?;
        self.current = Some(Point { row: number, time_us: row.header.time_us });
        self.candidates.clear();
        self.next.clear();

        // A replay is known to succeed, so its only thread needs no test.
        let is_certain = is_replay && attempts.threads.len() == 1;

        let mut successors = 0;
        for (run, Run { threads, .. }) in attempts.runs.iter().enumerate() {
            matcher.work += threads.len();
            for thread in &attempts.threads[threads.clone()] {
                let (position, context) = attempts.identity(*thread);
                let variable = matcher.automaton.positions.get(position as usize).ok_or_else(damaged)?.variable;
                if has(row.header.flags, variable) {
                    let test = if is_certain { None } else { matcher.queue_test(variable, is_replay) };
                    let thread = Thread { context: self.next.contexts.len() as u32, ..*thread };
                    let Some(context) = matcher.extend(position as usize, context, row, !is_certain)? else { continue };

                    self.next.contexts.push(context);
                    self.candidates.push(Candidate { run, thread, test });
                    successors += matcher.automaton.positions[position as usize].targets.len();
                    if !is_replay && successors > SUCCESSORS_MAX {
                        return Ok(Some(Limit::PartialMatches));
                    }
                    if !is_replay && self.next.contexts.byte_len() > CONTEXT_BYTES_MAX {
                        return Ok(Some(Limit::ContextBytes));
                    }
                }
            }
        }

        Ok(None)
    }

    /// Moves the candidates that have passed to their next positions.
    fn take_row(
        &mut self,
        point: Point,
        matcher: &mut Matcher,
        rows: &mut PartitionRows<'_>,
        accounts: &mut RowAccounts,
    ) -> Result<()> {
        let is_replay = !self.replaying.is_empty();
        let attempts = if is_replay { &mut self.replay } else { &mut self.scan };
        let next = &mut self.next;

        let mut candidates = self.candidates.iter().peekable();
        let mut accepted = None;
        for (at, mut run) in attempts.runs.iter().cloned().enumerate() {
            let from = next.threads.len();
            self.seen.clear();

            while let Some(&Candidate { mut thread, test, .. }) = candidates.next_if(|candidate| candidate.run == at) {
                let position = &matcher.automaton.positions[thread.position as usize];
                if run.end == Some(point) || test.is_some_and(|test| !matcher.has_passed(position.variable, test)) {
                    continue;
                }

                if is_replay && thread.segment.is_none_or(|at| self.segments[at as usize].variable != position.variable) {
                    let before = thread.segment.replace(self.segments.len() as u32);
                    self.segments.push(Segment { variable: position.variable, first: point.row, before });
                }

                for target in &position.targets {
                    match *target {
                        ACCEPT => {
                            run.end = Some(point);
                            accepted = thread.segment;
                        }
                        position => add_thread(next, from, Thread { position, ..thread }, &mut self.seen, &self.hasher),
                    }
                }
            }

            run.threads = from..next.threads.len();
            if matcher.plan.skip == Skip::PastLastRow && next.runs.is_empty() && run.end == Some(point) {
                // The oldest attempt will match at least this far, and so skip all others.
                next.runs.push_back(Run { last: run.first.row, ..run });
                break;
            }

            if run.end.is_some() || !run.threads.is_empty() {
                next.push(run, rows)?;
            }
        }

        std::mem::swap(attempts, next);
        if !is_replay {
            self.scanned += 1;
            return self.reject_oldest(Limit::PartialMatches, PARTIAL_MATCHES_MAX, PARTIAL_MATCHES_MAX, matcher, rows, accounts);
        }

        self.replaying.start += 1;
        if self.replaying.is_empty() { self.finish_match(accepted, matcher, rows, accounts) } else { Ok(()) }
    }

    /// Emits the match that ends with `segment`, and applies `AFTER MATCH SKIP`.
    fn finish_match(
        &mut self,
        mut segment: Option<u32>,
        matcher: &mut Matcher,
        rows: &mut PartitionRows<'_>,
        accounts: &mut RowAccounts,
    ) -> Result<()> {
        if segment.is_none() {
            let error = Diagnostic::new(Code::PatternFailed, "a condition in DEFINE gave different results for the same rows");
            return Err(error.hint("make the user functions in it deterministic"));
        }

        let mut start = self.replaying.end;
        self.spans.clear();

        while let Some(&Segment { variable, first, before }) = segment.map(|at| &self.segments[at as usize]) {
            self.spans.push((variable, first..start));
            start = first;
            segment = before;
        }
        self.spans.reverse();

        let rows_of = |variable| self.spans.iter().filter(move |(own, _)| *own == variable).flat_map(|(_, rows)| rows.clone());
        let target = match matcher.plan.skip {
            Skip::ToNextRow => return matcher.add_match(&self.spans, rows),
            Skip::PastLastRow => Some(self.replaying.end),
            Skip::ToFirst(variable) => rows_of(variable).next(),
            Skip::ToLast(variable) => rows_of(variable).next_back(),
        };

        let problem = match target {
            None => "has no row in the match",
            Some(target) if target == start => "is at the first row of the match",
            Some(target) => {
                matcher.add_match(&self.spans, rows)?;
                return self.scan.skip_to(target, rows);
            }
        };

        let first = matcher.format.decode([rows.get(start)?.values])?;
        accounts.reject(refused(
            &first,
            0,
            &accounts.node,
            Code::PatternFailed,
            format!("the variable of AFTER MATCH SKIP {problem}"),
        ))
    }
}

/// Adds a thread to the run whose threads begin at `from`, unless a preferred one has the same future.
fn add_thread(attempts: &mut Attempts, from: usize, thread: Thread, seen: &mut HashTable<Thread>, hasher: &RandomState) {
    let is_same = |other: &Thread| other.position == thread.position && attempts.identity(*other) == attempts.identity(thread);
    let own = &attempts.threads[from..];
    if own.iter().take(UNHASHED_THREADS).any(is_same) {
        return;
    }

    if own.len() >= UNHASHED_THREADS {
        let hash = |thread: &Thread| hasher.hash_one(attempts.identity(*thread));
        let hashbrown::hash_table::Entry::Vacant(entry) = seen.entry(hash(&thread), is_same, hash) else { return };
        entry.insert(thread);
    }
    attempts.threads.push(thread);
}

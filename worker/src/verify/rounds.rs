//! Compares tables again and again, until each key that differed is right, keeps changing, or has stayed wrong for long enough.

use std::cmp::Reverse;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tiderace_engine::error::{Diagnostics, Result};
use tiderace_engine::sync::lock;

use super::compare::{self, Scope, Suspect, Suspects, Totals};
use super::digest::Collector;
use super::expected;
use super::job::VerifiedJob;
use super::key_log::KeyLog;
use super::report::{Difference, TableReport};
use super::selection;
use super::target::Target;
use crate::output::progress::{counted, duration};
use crate::side_job::session::Session;
use crate::side_job::sorter::Sorter;

/// For how many rounds a key's target must stay the same. A key that flips between two values does so by chance in one round of four,
/// so tables that change need more.
const STABLE_ROUNDS_AT_REST: u64 = 3;
const STABLE_ROUNDS_UNDER_LOAD: u64 = 8;
const ROUNDS_MAX: u64 = 50;
/// How long a round waits for output that the job holds back.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The values of this many more keys are kept than are shown, as some may change in the last round.
const SPARE_KEYS: usize = 16;
/// Progress is checked once for this many records.
const TICK_RECORDS: u64 = 1 << 16;

/// Decides when to stop. It covers all tables, as a job's backlog may show in only some of them.
#[derive(Debug, Default)]
struct Patience {
    rounds: u64,
    /// Rounds since the job last caught up on a suspect.
    calm_rounds: u64,
    has_load: bool,
    previous: Vec<Totals>,
}

#[derive(Debug, PartialEq, Eq)]
enum Next {
    Round,
    Report,
    GiveUp,
}

impl Patience {
    fn stable_rounds(&self) -> u64 {
        if self.has_load { STABLE_ROUNDS_UNDER_LOAD } else { STABLE_ROUNDS_AT_REST }
    }

    fn may_end_next(&self) -> bool {
        self.calm_rounds + 1 >= self.stable_rounds()
    }

    fn after(&mut self, totals: &[Totals], scopes: &[Scope]) -> Next {
        let read = || totals.iter().zip(scopes).enumerate().filter(|(_, (_, scope))| **scope != Scope::None);
        let sum = |count: fn(&Totals) -> u64| read().map(|(_, (totals, _))| count(totals)).sum::<u64>();
        self.rounds += 1;
        self.has_load |= read().any(|(at, (now, _))| self.previous.get(at).is_some_and(|before| before.sums != now.sums));
        self.calm_rounds = if self.rounds == 1 || sum(|totals| totals.caught_up) > 0 { 0 } else { self.calm_rounds + 1 };
        self.previous = totals.to_vec();

        let are_all_changing = self.rounds > STABLE_ROUNDS_AT_REST && self.calm_rounds > 0 && sum(|totals| totals.unchanged) == 0;
        if sum(|totals| totals.suspects) == 0 || are_all_changing || self.calm_rounds >= self.stable_rounds() {
            Next::Report
        } else if self.rounds == ROUNDS_MAX {
            Next::GiveUp
        } else {
            Next::Round
        }
    }
}

/// Returns a report for each of `chosen`, which are indexes of the job's tables.
pub(super) fn compare(session: &Session<'_>, job: &VerifiedJob<'_>, chosen: &[usize]) -> Result<Vec<TableReport>, Diagnostics> {
    let mut reports = Vec::new();
    let mut targets = Vec::new();
    for table in chosen.iter().map(|at| &job.tables[*at]) {
        session.tick(|| format!("looked up the columns of {} of {}", reports.len(), counted(chosen.len() as u64, "target")))?;
        let mut report = TableReport::new(&table.name);
        let target = Target::open(table).map_err(|error| report.fail(session, error)).ok();
        report.notes.extend(target.iter().flat_map(Target::notes));
        reports.push(report);
        targets.push(target);
    }

    let mut patience = Patience::default();
    let mut suspects = None::<Suspects>;
    let mut wanted: Vec<Vec<Suspect>> = vec![Vec::new(); chosen.len()];
    loop {
        let sorter = Arc::new(Mutex::new(Sorter::new(session.sorter_bytes())));
        let key_log = Arc::<Mutex<KeyLog>>::default();
        let open = targets.iter().enumerate().filter_map(|(at, target)| Some((at, target.as_ref()?)));
        let open = Vec::from_iter(open.map(|(at, target)| (target, collector(at, target, &sorter, &key_log, &wanted[at]))));
        let scopes = match read_sides(session, job, &open, &mut reports) {
            Err(errors) if open.iter().any(|(target, _)| target.selection.is_some()) => {
                drop(open);
                give_up_selections(session, &mut targets, &errors)?;
                continue;
            }
            scopes => scopes?,
        };

        let earlier = suspects.as_mut().map(Suspects::read_all).transpose()?;
        let mut records = 0_u64;
        let (found, totals) = compare::compare(&mut lock(&sorter), &scopes, earlier, || {
            records += 1;
            if records.is_multiple_of(TICK_RECORDS) {
                session.tick(|| format!("compared {}", counted(records, "row")))
            } else {
                Ok(())
            }
        })?;

        let found = suspects.insert(found);
        let mut next = patience.after(&totals, &scopes);
        for (_, Collector { table, .. }) in open.iter().filter(|(target, _)| target.selection.is_none()) {
            reports[*table].rows = totals[*table].rows;
            reports[*table].unordered = totals[*table].unordered;
        }

        if next == Next::Round {
            let keys = counted(totals.iter().map(|totals| totals.suspects).sum(), "key");
            session.say(&format!(
                "round {}: {keys} to check again; waiting {} for the job to commit",
                patience.rounds,
                duration(job.wait)
            ));
            next = await_commit(session, job)?;
        }

        if next != Next::Round {
            let stable_rounds = if next == Next::Report { patience.stable_rounds() } else { u64::MAX };
            conclude(found, stable_rounds, &open, &mut reports, usize::from(job.arguments.keys))?;
            for report in reports.iter_mut().filter(|report| next == Next::GiveUp && report.changing > 0) {
                report.failure = Some("the job is still catching up; verify it later, or raise --wait".to_owned());
            }
            return Ok(reports);
        }

        drop(open);
        for (target, _) in targets.iter_mut().zip(&totals).filter(|(_, totals)| totals.suspects == 0) {
            *target = None;
        }

        let key_log = std::mem::take(&mut *lock(&key_log));
        selection::choose(session, &mut targets, &totals, found, key_log)?;
        // A round that reads only some keys can't tell that the others are at rest.
        patience.has_load |= targets.iter().flatten().any(|target| target.selection.is_some());

        let count = if patience.may_end_next() { usize::from(job.arguments.keys) + SPARE_KEYS } else { 0 };
        wanted = most_stable(found, chosen.len(), count)?;
    }
}

/// Feeds the collectors of one round. Returns how each table of `reports` can be compared.
fn read_sides(
    session: &Session<'_>,
    job: &VerifiedJob<'_>,
    open: &[(&Target<'_>, Collector)],
    reports: &mut [TableReport],
) -> Result<Vec<Scope>, Diagnostics> {
    let tables = Vec::from_iter(open.iter().map(|(target, collector)| (*target, collector)));
    let rejected = expected::read(session, job, &tables)?;

    let mut scopes = vec![Scope::None; reports.len()];
    for (at, (target, collector)) in open.iter().enumerate() {
        let report = &mut reports[collector.table];
        if let Some(rows) = rejected.get(&collector.table).filter(|_| target.selection.is_none()) {
            report.rejected = *rows;
        }

        session.tick(|| format!("read {at} of {}", counted(open.len() as u64, "target")))?;
        match target.read(session, collector) {
            Ok(()) => scopes[collector.table] = target.table.scope,
            Err(error) if target.selection.is_some() => return Err(error.into()),
            Err(error) => report.fail(session, error),
        }
        session.check_signal()?;
    }

    Ok(scopes)
}

/// Lets all further rounds read whole tables, as a server may have refused a query for its keys or its length.
fn give_up_selections(session: &Session<'_>, targets: &mut [Option<Target<'_>>], errors: &Diagnostics) -> Result<()> {
    session.check_signal()?;
    for error in &errors.0 {
        session.say(&format!("reading whole tables, as a read of some keys has failed: {}: {}", error.code, error.message));
    }

    for target in targets.iter_mut().flatten() {
        target.shared_key = None;
        target.selection = None;
    }

    Ok(())
}

/// Waits between two rounds, and then until the job has committed the output that it had before. Sinks hold it back during a
/// snapshot or a large transaction, so their targets only seem to be at rest.
fn await_commit(session: &Session<'_>, job: &VerifiedJob<'_>) -> Result<Next> {
    let began = Instant::now();
    let mut held = job.uncommitted();
    // An irregular wait keeps the rounds out of step with writers that have a period.
    session.sleep(job.wait.mul_f64(1.0 + f64::from(RandomState::new().hash_one(0) as u8) / 1024.0))?;

    while began.elapsed() < job.wait.saturating_mul(2).saturating_add(COMMIT_TIME_MAX) {
        if let Some(now) = job.uncommitted() {
            let held = held.get_or_insert_with(|| now.clone());
            held.retain(|piece| now.contains(piece));
            if held.is_empty() {
                return Ok(Next::Round);
            }
        }
        session
            .tick(|| "waiting for the job to commit what it has read, as after a snapshot or a large transaction".to_owned())?;
        std::thread::sleep(POLL_INTERVAL);
    }

    Ok(Next::GiveUp)
}

fn collector(
    table: usize,
    target: &Target<'_>,
    sorter: &Arc<Mutex<Sorter>>,
    key_log: &Arc<Mutex<KeyLog>>,
    wanted: &[Suspect],
) -> Collector {
    let mut rows = Vec::from_iter(wanted.iter().flat_map(|suspect| [suspect.expected.row, suspect.found.row]));
    rows.sort_unstable();
    Collector {
        table,
        columns: target.columns.clone(),
        key: target.key.clone(),
        sorter: sorter.clone(),
        shared_key: target.shared_key.clone(),
        key_log: key_log.clone(),
        wanted: rows.into(),
        kept: Arc::default(),
    }
}

/// For each table, the `count` suspects that are most likely to be reported.
fn most_stable(suspects: &mut Suspects, tables: usize, count: usize) -> Result<Vec<Vec<Suspect>>> {
    let mut all = vec![Vec::new(); tables];
    let mut records = suspects.read_all()?;
    let shorten = |best: &mut Vec<Suspect>| {
        best.sort_by_key(|suspect| Reverse(suspect.stable_rounds));
        best.truncate(count);
    };
    while count > 0
        && let Some(suspect) = Suspect::read(&mut records)?
    {
        let best = &mut all[suspect.table];
        best.push(suspect);
        if best.len() == 2 * count {
            shorten(best);
        }
    }

    for item in &mut all {
        shorten(item);
    }

    Ok(all)
}

/// Counts the suspects of the last round, and describes up to `keys_max` of each table.
fn conclude(
    suspects: &mut Suspects,
    stable_rounds: u64,
    open: &[(&Target<'_>, Collector)],
    reports: &mut [TableReport],
    keys_max: usize,
) -> Result<()> {
    let mut records = suspects.read_all()?;
    while let Some(suspect) = Suspect::read(&mut records)? {
        let report = &mut reports[suspect.table];
        if suspect.stable_rounds < stable_rounds {
            report.changing += 1;
            continue;
        }

        report.counts[suspect.kind() as usize] += 1;
        if report.shown.len() < keys_max
            && let Ok(at) = open.binary_search_by_key(&suspect.table, |(_, collector)| collector.table)
        {
            report.shown.extend(Difference::describe(&suspect, &open[at].1));
        }
    }

    for report in reports.iter_mut() {
        report.shown.sort();
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of rounds for one table, and how they end. `totals` gets the round, from 1.
    fn rounds(totals: impl Fn(u64) -> Totals) -> (u64, Next) {
        let mut patience = Patience::default();
        loop {
            match patience.after(&[totals(patience.rounds + 1)], &[Scope::All]) {
                Next::Round => {}
                end => return (patience.rounds, end),
            }
        }
    }

    #[test]
    fn load_and_a_backlog_prolong_the_rounds() {
        let wrong = Totals { suspects: 1, unchanged: 1, ..Totals::default() };
        let loaded = |round| Totals { sums: [round, 0], ..wrong };
        assert_eq!(rounds(|_| Totals::default()), (1, Next::Report));
        assert_eq!(rounds(|_| wrong), (4, Next::Report));
        assert_eq!(rounds(loaded), (9, Next::Report));
        assert_eq!(rounds(|round| Totals { unchanged: 0, ..loaded(round) }), (4, Next::Report));
        assert_eq!(rounds(|round| Totals { caught_up: u64::from(round <= 20), ..loaded(round) }), (28, Next::Report));
        assert_eq!(rounds(|round| Totals { caught_up: 1, ..loaded(round) }), (ROUNDS_MAX, Next::GiveUp));
    }
}

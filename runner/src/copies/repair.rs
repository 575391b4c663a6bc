//! Chooses a worker's standbys, and gives new ones their copy while the job runs.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use super::holder::{Holder, REMOVAL_DELAY, Staged};
use super::link::{Link, NO_ROOM, Outcome, Trouble};
use super::message::{Operation, Place};
use super::register::Survey;

/// How often the holder asks the other workers what they have: while all is as it should be, and otherwise.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const REPAIR_INTERVAL: Duration = Duration::from_millis(500);
/// How fast a new standby gets the files that are there already.
const REPAIR_BYTES_PER_SECOND: f64 = (100 << 20) as f64;
/// A start waits for the copies of a state up to this size. A repair holds checkpoints and logs up for about as much.
const QUICK_BYTES_MAX: u64 = 16 << 20;
/// How often a repair tries to catch up with new checkpoints before it holds them up.
const PASSES_MAX: usize = 8;
/// How long a worker is not chosen after it has failed to take a copy.
const AVOID_TIME: Duration = Duration::from_secs(10);

/// When each worker has last failed to take a copy.
#[derive(Debug, Default)]
pub(super) struct Repairs(BTreeMap<usize, Instant>);

/// The body of a holder's thread; returns when its claim is over.
pub(super) fn run(holder: &Holder) {
    let mut pause = REPAIR_INTERVAL;
    while !holder.is_over.load(Ordering::Acquire) {
        thread::park_timeout(pause);
        let checked = holder.has_begun.load(Ordering::Acquire).then(|| holder.with_link(&|| false, |link| check(holder, link)));
        pause = if matches!(checked, Some(Ok(true))) { CHECK_INTERVAL } else { REPAIR_INTERVAL };
    }
}

/// A new job has its copies before its first row, and a volume that has returned empty has its vote.
pub(super) fn at_start(holder: &Holder, link: &Link<'_>) -> Outcome<()> {
    let are_all_there = !(0..link.transport.workers()).any(|worker| link.transport.is_silent(worker));
    if are_all_there && Survey::take(link, Operation::Read)?.answers.values().any(|standing| standing.record.is_none()) {
        let mut state = holder.turn(link)?;
        state.is_recorded = false;
        holder.record(link, &mut state)?;
    }

    let is_short = holder.turn(link)?.standbys.len() + 1 < holder.copies.wanted();
    if is_short && holder.scan()?.values().map(|file| file.bytes).sum::<u64>() <= QUICK_BYTES_MAX {
        check(holder, link)?;
    }

    Ok(())
}

/// Makes the chosen workers the standbys. Returns whether nothing is left to do or to wait for.
pub(super) fn check(holder: &Holder, link: &Link<'_>) -> Outcome<bool> {
    let Ok(mut repairs) = holder.repairs.try_lock() else { return Ok(false) };
    let owner = holder.owner;
    let own = link.ordinal();
    let count = holder.copies.wanted() - 1;
    let survey = Survey::take(link, Operation::Read)?;
    if survey.answers.values().any(|standing| standing.record.as_ref().is_some_and(|record| record.generation > link.generation))
    {
        return Err(Trouble::Superseded);
    }

    if !survey.can_write() {
        return Ok(false);
    }

    let standbys = {
        let mut state = holder.turn(link)?;
        for worker in Vec::from_iter(state.standbys.keys().copied()) {
            if survey.answers.get(&worker).is_some_and(|standing| standing.position.is_none()) {
                state.remove(worker, owner, "its copy is missing or damaged");
            }
        }

        // A worker that was away, or has a new volume, gets the record.
        let is_known = survey.answers.values().all(|standing| standing.record.as_ref() == Some(&state.record));
        state.is_recorded &= is_known;
        let full = survey.answers.iter().filter(|(_, standing)| standing.needs_room).map(|(worker, _)| *worker);
        holder.release(link, &mut state, &Vec::from_iter(full))?;
        Vec::from_iter(state.standbys.keys().copied())
    };

    // A silent standby stays current until it misses a write or is replaced. It may be the one that is about to take over.
    if standbys.iter().any(|worker| !survey.answers.contains_key(worker) && !link.transport.is_silent(*worker)) {
        return Ok(false);
    }

    repairs.0.retain(|_, failed| failed.elapsed() < AVOID_TIME);
    let is_avoided =
        |worker: usize| repairs.0.contains_key(&worker) || holder.copies.has_refused_within(owner, worker, AVOID_TIME);
    let candidates =
        survey.answers.iter().filter(|(worker, standing)| **worker != own && !standing.is_in_use && !is_avoided(**worker));
    let candidates = candidates.map(|(worker, standing)| (*worker, &standing.place)).collect();

    let chosen = choose(owner, link.transport.workers(), &holder.copies.settings.place, candidates, count);
    for worker in chosen.iter().copied().filter(|worker| !standbys.contains(worker)) {
        let reason = match add(holder, link, worker) {
            Ok(()) => continue,
            Err(Trouble::InUse | Trouble::Changed) => return Ok(false),
            Err(Trouble::Full) => {
                if holder.copies.note_refusal(owner, worker) {
                    tracing::warn!("cannot copy the state of worker {owner} to worker {worker}: {NO_ROOM}");
                }
                // It may have refused halfway. Otherwise the next check finds what is left.
                let _kept = link.call(worker, Operation::Discard, &[]);
                return Ok(false);
            }
            Err(Trouble::Peer(reason)) => reason,
            Err(Trouble::Damaged(file)) => format!("{} is damaged", file.display()),
            Err(trouble) => return Err(trouble),
        };
        tracing::warn!("cannot copy the state of worker {owner} to worker {worker}: {reason}");
        repairs.0.insert(worker, Instant::now());
        return Ok(false);
    }

    {
        let mut state = holder.turn(link)?;
        if chosen.len() < count || chosen.iter().any(|worker| !state.standbys.contains_key(worker)) {
            return Ok(false);
        }

        let is_exact = state.standbys.len() == count;
        // A new standby may have got its copy from a volume that was being deleted.
        if !is_exact && state.extended.elapsed() < REMOVAL_DELAY {
            return Ok(false);
        }

        state.standbys.retain(|worker, _| chosen.contains(worker));
        state.is_recorded &= is_exact;
        holder.record(link, &mut state)?;
    }

    let is_unused = |worker: usize| worker != own && worker != owner && !chosen.contains(&worker);
    for (worker, _) in survey.answers.iter().filter(|(worker, standing)| standing.has_files && is_unused(**worker)) {
        // The next check tries again.
        let _kept = link.call(*worker, Operation::Discard, &[]);
    }

    Ok(owner == own && survey.silent().is_empty())
}

/// The owner comes first, as it is to take its lease back. Then come workers in other zones and on other nodes, and among
/// those the ones that follow the owner, so that each worker is a standby equally often.
pub(super) fn choose(
    owner: usize,
    workers: usize,
    own: &Place,
    mut candidates: BTreeMap<usize, &Place>,
    count: usize,
) -> Vec<usize> {
    let mut chosen = Vec::new();
    let mut taken = vec![own];
    while chosen.len() < count {
        let rank = |(worker, place): &(&usize, &&Place)| {
            let shares =
                |name: fn(&Place) -> &String| !name(place).is_empty() && taken.iter().any(|other| name(other) == name(place));
            (**worker != owner, shares(|place| &place.node), shares(|place| &place.zone), (**worker + workers - owner) % workers)
        };
        let Some((&worker, &place)) = candidates.iter().min_by_key(rank) else { break };
        candidates.remove(&worker);
        chosen.push(worker);
        taken.push(place);
    }

    chosen
}

fn add(holder: &Holder, link: &Link<'_>, worker: usize) -> Outcome<()> {
    let began = Instant::now();
    let mut staged = Staged::new();
    let mut bytes = 0;
    link.call(worker, Operation::Unstage, &[])?;

    let view = holder.view_of(link, worker, false)?;
    let peak_bytes = holder.copies.peak_bytes(holder.owner).max(holder.copies.size_of(holder.owner));
    link.call(worker, Operation::Admit { bytes: peak_bytes, obsolete: holder.obsolete(&view)? }, &[])?;

    let pace = |bytes: usize| thread::sleep(Duration::from_secs_f64(bytes as f64 / REPAIR_BYTES_PER_SECOND));
    for _ in 0..PASSES_MAX {
        let added = holder.stage_data(link, worker, &view, &mut staged, &pace)?;
        bytes += added;
        if added <= QUICK_BYTES_MAX {
            break;
        }
    }

    let mut state = holder.turn(link)?;
    let mut view = holder.view_of(link, worker, true)?;
    let mut attempts = 0..PASSES_MAX;
    while let Err(trouble) = holder.update(link, &mut state, worker, &mut view, Some(&staged), Some(&|| true)) {
        if !matches!(trouble, Trouble::Changed) || attempts.next().is_none() {
            return Err(trouble);
        }
    }

    // It gets every write from here on, even if the record takes a while.
    state.standbys.insert(worker, Some(view));
    state.is_recorded = false;
    state.extended = Instant::now();
    holder.record(link, &mut state)?;

    let owner = holder.owner;
    holder.copies.forget_refusals(owner, |other| other == worker);
    let elapsed_ms = began.elapsed().as_millis() as u64;
    tracing::info!(bytes, elapsed_ms, "worker {worker} now has a current copy of the state of worker {owner}");
    Ok(())
}

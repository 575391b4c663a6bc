//! Deals the positions of a previous run's cores to another number of cores.

use super::known::KnownFiles;
use super::position::LISTING;
use super::{Shared, Split};
use crate::connect::Position;
use crate::error::Result;

/// See [`Resumable::redistribute`](crate::connect::Resumable::redistribute).
pub(super) fn redistribute(shared: &Shared, positions: &[Position], cores: usize, has_workers: bool) -> Result<Vec<Position>> {
    let mut left = Vec::new();
    for position in positions {
        let (_, queue) = shared.resume(position, None)?;
        left.extend(queue.into_iter().map(|(id, split)| (id.0, &position[&u64::from(id.0)], split)));
    }

    // Splits are read in the order of their numbers, which need not have been unique across workers.
    left.sort_by_key(|(id, ..)| *id);
    let (entries, splits): (Vec<_>, Vec<Split>) = left.into_iter().map(|(_, entry, split)| (entry, split)).unzip();
    let owners = match only_core(shared, cores, has_workers) {
        Some(core) => vec![core; splits.len()],
        None => shared.owners(&splits, cores, has_workers),
    };

    let mut dealt = vec![Position::new(); cores];
    for ((number, entry), core) in (0..).zip(entries).zip(owners) {
        dealt[core].insert(number, entry.clone());
    }

    dealt[0].extend(positions.iter().find_map(|position| Some((LISTING, position.get(&LISTING)?.clone()))));
    if shared.monitor_interval.is_some() {
        let known = KnownFiles::redistribute(positions, &shared.pattern.list()?, cores, shared.is_changelog())?;
        for (core, (position, mut known)) in dealt.iter_mut().zip(known).enumerate() {
            let mut entries = Vec::new();
            known.drain_changes(splits.len() + core, &mut entries);
            position.extend(entries);
        }
    }

    Ok(dealt)
}

/// The core that would read all of a bounded table in a new job. The runtime then expects no input on the others.
fn only_core(shared: &Shared, cores: usize, has_workers: bool) -> Option<usize> {
    let all = shared.monitor_interval.is_none().then(|| shared.splits().ok())??;
    let owners = shared.owners(all, cores, has_workers);
    owners.first().copied().filter(|first| owners.iter().all(|core| core == first))
}

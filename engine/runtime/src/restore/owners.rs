//! Chooses the vnode owners after a rescale.

use tiderace_protocol::even_owners;

use super::{Shape, StoredCheckpoint};
use crate::graph::Graph;

/// The owners for a run of `graph` in the shape `to`, whose `idle` workers get no vnodes. `None` if nothing changes.
pub(super) fn of_start(stored: &StoredCheckpoint, graph: &Graph, to: Shape, idle: &[usize]) -> Option<Vec<u16>> {
    // Later changes of a row would go to another partition.
    let may_move = graph.sinks().iter().all(|(_, sink)| sink.capabilities().places_by_core.is_none());
    let owners = rebalance(&stored.checkpoint().owners, stored.shape(), to, if may_move { idle } else { &[] });
    (stored.shape() != to || owners != stored.checkpoint().owners).then_some(owners)
}

/// The workers that own no vnodes.
pub(super) fn idle_workers(owners: &[u16], shape: Shape) -> Vec<usize> {
    (0..shape.workers).filter(|worker| owners.iter().all(|core| shape.worker_of(usize::from(*core)) != *worker)).collect()
}

impl StoredCheckpoint {
    /// The workers that own no vnodes.
    #[must_use]
    pub fn idle_workers(&self) -> Vec<usize> {
        idle_workers(&self.checkpoint().owners, self.shape())
    }
}

/// Balances the vnodes over the cores of `to`, and moves as few as that allows. `owners` are those in the shape `from`.
fn rebalance(owners: &[u16], from: Shape, to: Shape, idle: &[usize]) -> Vec<u16> {
    if from.max_parallelism != to.max_parallelism {
        return rebalance(&even_owners(to.max_parallelism, to.cores), to, to, idle);
    }

    // Sinks that choose a partition by core rely on this.
    if from.cores == to.cores && idle_workers(owners, from) == idle {
        return owners.to_vec();
    }

    let (old_each, new_each) = (from.cores / from.workers, to.cores / to.workers);
    // A core survives with its worker and its index there, although its number in the job may change.
    let survivor = |core: usize| {
        let worker = core / old_each;
        let index = core % old_each;
        (worker < to.workers && index < new_each).then_some(worker * new_each + index)
    };

    let mut held = vec![0; to.cores];
    for core in owners.iter().filter_map(|core| survivor(usize::from(*core))) {
        held[core] += 1;
    }

    let mut room = shares(&held, owners.len(), |core| !idle.contains(&to.worker_of(core)));
    let mut chosen: Vec<Option<usize>> = vec![None; owners.len()];
    let mut assign = |candidates: &dyn Fn(usize) -> std::ops::Range<usize>| {
        for (slot, old) in chosen.iter_mut().zip(owners).filter(|(slot, _)| slot.is_none()) {
            *slot = candidates(usize::from(*old)).find(|core| room[*core] > 0);
            if let Some(core) = &slot {
                room[*core] -= 1;
            }
        }
    };

    assign(&|old| survivor(old).map_or(0..0, |core| core..core + 1));
    assign(&|old| (old / old_each * new_each).min(to.cores)..((old / old_each + 1) * new_each).min(to.cores));
    assign(&|_| 0..to.cores);
    chosen.into_iter().map(|core| core.expect("the shares add up to the number of vnodes") as u16).collect()
}

/// How many vnodes of `stored` another worker owns in a run of `graph` in the shape `to`; `None` if their number changes.
#[must_use]
pub fn vnodes_changing_workers(stored: &StoredCheckpoint, graph: &Graph, to: Shape, idle: &[usize]) -> Option<usize> {
    let from = stored.shape();
    let owners = of_start(stored, graph, to, idle).unwrap_or_default();
    let changes = |(old, new): &(&u16, u16)| from.worker_of(usize::from(**old)) != to.worker_of(usize::from(*new));
    (from.max_parallelism == to.max_parallelism).then(|| stored.checkpoint().owners.iter().zip(owners).filter(changes).count())
}

/// How many vnodes each core gets. The remainder goes to those that hold most already.
fn shares(held: &[usize], vnodes: usize, is_owner: impl Fn(usize) -> bool) -> Vec<usize> {
    let mut by_held: Vec<usize> = (0..held.len()).filter(|core| is_owner(*core)).collect();
    by_held.sort_by_key(|core| std::cmp::Reverse(held[*core]));
    let mut shares = vec![0; held.len()];
    for (rank, core) in by_held.iter().enumerate() {
        shares[*core] = vnodes / by_held.len() + usize::from(rank < vnodes % by_held.len());
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(owners: &[u16], cores: usize) -> Vec<usize> {
        (0..cores).map(|core| owners.iter().filter(|owner| usize::from(**owner) == core).count()).collect()
    }

    #[test]
    fn only_the_vnodes_of_new_or_removed_workers_move() {
        for vnodes in [7, 120, 256] {
            let mut owners = even_owners(vnodes, 1);
            let mut from = 1;
            for to in [3, 2, 4, 5, 7, 6, 2, 1] {
                let next = rebalance(&owners, Shape::new(from, from, vnodes), Shape::new(to, to, vnodes), &[]);
                let shares = counts(&next, to);
                assert!(shares.iter().all(|share| share.abs_diff(shares[0]) <= 1), "{shares:?}");
                for (old, new) in owners.iter().zip(&next).filter(|(old, new)| old != new) {
                    assert!(usize::from(*old) >= to || usize::from(*new) >= from, "{from} to {to} workers: {old} to {new}");
                }
                owners = next;
                from = to;
            }
        }
    }

    #[test]
    fn the_others_share_the_vnodes_of_an_idle_worker_and_give_as_many_back() {
        let shape = Shape::new(3, 6, 120);
        let owners = even_owners(120, 6);
        let shared = rebalance(&owners, shape, shape, &[1]);
        assert_eq!((counts(&shared, 6), idle_workers(&shared, shape)), (vec![30, 30, 0, 0, 30, 30], vec![1]));
        assert_eq!(rebalance(&shared, shape, shape, &[1]), shared);

        let back = rebalance(&shared, shape, shape, &[]);
        assert_eq!(counts(&back, 6), [20; 6]);

        for other in [owners, back] {
            assert!(other.iter().zip(&shared).all(|(other, shared)| other == shared || other / 2 == 1));
        }
    }

    #[test]
    fn more_or_fewer_cores_keep_each_vnode_on_its_worker() {
        let owners = even_owners(256, 4);
        for each in [1, 4] {
            let next = rebalance(&owners, Shape::new(2, 4, 256), Shape::new(2, 2 * each, 256), &[]);
            assert_eq!(counts(&next, 2 * each), vec![128 / each; 2 * each]);
            assert!(owners.iter().zip(&next).all(|(old, new)| usize::from(*old) / 2 == usize::from(*new) / each));
        }
    }
}

//! The leader's verdicts on workers that answer, in virtual time.

use std::time::{Duration, Instant};

use tiderace_protocol::{Phase, Presence, State};

use crate::health::{Fault, Judge, Report};

const TIMEOUT_SECONDS: u64 = 10;

/// A job whose leader is worker 0.
struct World {
    judge: Judge,
    state: State,
    reports: Vec<Report>,
    presences: Vec<Presence>,
    now: Instant,
    /// The workers that don't report their checkpoints.
    stuck: Vec<usize>,
    excluded: Vec<(usize, Fault)>,
}

impl World {
    fn new(workers: usize) -> Self {
        let mut state = State::new(workers);
        let now = Instant::now();
        state.has_checkpointed = true;

        let judge = Judge::new(0, workers, Duration::from_secs(TIMEOUT_SECONDS), &[], now);
        let reports = vec![Report::default(); workers];
        let presences = vec![Presence::Ready { process: 1, takes_guests: true }; workers];
        let mut world = Self { judge, state, reports, presences, now, stuck: Vec::new(), excluded: Vec::new() };
        world.after(1);
        world
    }

    /// Returns the worker that holds each lease. A checkpoint completes every second, unless a worker is stuck; moving one frees
    /// it.
    fn after(&mut self, seconds: u64) -> Vec<u16> {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            let state = &mut self.state;
            let mut presences = self.presences.clone();
            state.phase = Phase::Run;
            state.started_us = Some(0);
            state.complete += u64::from(self.stuck.is_empty());

            for (worker, member) in state.members.iter_mut().enumerate() {
                member.has_reported = !self.stuck.is_empty() && !self.stuck.contains(&worker);
            }
            self.excluded = self.judge.judge(self.now, state, &self.reports, &mut presences);

            while let Some(proposal) = state.next_assignment(&presences) {
                self.stuck.retain(|worker| *worker != usize::from(proposal.worker));
                state.apply(proposal);
            }
        }

        self.state.leases.iter().flatten().map(|lease| lease.worker).collect()
    }
}

#[test]
fn a_worker_without_the_bucket_returns_after_a_probation_that_grows() {
    let mut world = World::new(3);
    for probation in [30, 60] {
        world.reports[2].health.fault = Some(Fault::Bucket);
        world.stuck = vec![2];
        assert_eq!(world.after(TIMEOUT_SECONDS), [0, 1, 2]);
        assert_eq!((world.after(1), &world.excluded), (vec![0, 1, 1], &vec![(2, Fault::Bucket)]));
        assert_eq!(world.after(500), [0, 1, 1]);
        world.reports[2].health.fault = None;
        assert_eq!(world.after(probation - 1), [0, 1, 1]);
        assert_eq!(world.after(1), [0, 1, 2]);
    }
}

#[test]
fn nobody_is_replaced_if_most_have_the_same_trouble_or_the_job_does_not_mind() {
    let mut world = World::new(3);
    world.reports[2].unreachable = vec![1];
    assert_eq!(world.after(1000), [0, 1, 2]);

    world.reports = vec![Report::default(); 3];
    for report in &mut world.reports[1..3] {
        report.health.fault = Some(Fault::Bucket);
    }
    world.stuck = vec![2];
    assert_eq!(world.after(1000), [0, 1, 2]);

    world.reports = vec![Report::default(); 3];
    world.stuck = vec![1, 2];
    assert_eq!(world.after(1000), [0, 1, 2]);

    world.reports[2].health.waits_for_connector = true;
    world.stuck = vec![2];
    assert_eq!(world.after(1000), [0, 1, 2]);
}

#[test]
fn the_fewest_workers_are_left_out_for_broken_links() {
    let cases: [(&[(usize, usize)], &[usize]); 5] = [
        (&[(1, 2), (2, 1)], &[2]),
        (&[(3, 0)], &[3]),
        (&[(1, 2), (1, 3), (1, 4)], &[1]),
        (&[(1, 0), (2, 0)], &[0]),
        (&[(1, 2), (3, 4)], &[2, 4]),
    ];

    for (links, expected) in cases {
        let mut world = World::new(5);
        for (from, to) in links {
            world.reports[*from].unreachable.push(*to);
        }
        world.stuck = expected.to_vec();
        let holders = world.after(1000);
        assert_eq!(Vec::from_iter((0..5).filter(|worker| !holders.contains(&(*worker as u16)))), expected, "{links:?}");
    }
}

#[test]
fn a_late_worker_is_replaced_once_and_the_deadline_grows() {
    let mut world = World::new(3);
    world.stuck = vec![1];
    assert_eq!(world.after(60), [0, 1, 2]);
    assert_eq!((world.after(1), &world.excluded), (vec![0, 2, 2], &vec![(1, Fault::Late)]));

    world.stuck = vec![1];
    assert_eq!(world.after(100), [0, 2, 2], "it returns only after a checkpoint");
    world.stuck.clear();
    assert_eq!(world.after(2), [0, 1, 2]);

    world.stuck = vec![1];
    assert_eq!(world.after(120), [0, 1, 2]);
}

#[test]
fn a_stuck_core_counts_although_no_worker_has_reached_the_barrier() {
    let mut world = World::new(3);
    world.reports[2].health.fault = Some(Fault::StuckCore);
    world.stuck = vec![0, 1, 2];
    assert_eq!(world.after(TIMEOUT_SECONDS + 1), [0, 1, 1]);
}

#[test]
fn a_probation_ends_when_the_worker_is_needed() {
    let mut world = World::new(3);
    world.stuck = vec![2];
    assert_eq!(world.after(61), [0, 1, 1]);
    world.presences[1] = Presence::Lost;
    assert_eq!(world.after(1), [0, 2, 2]);
}

#[test]
fn a_faulty_worker_keeps_its_lease_if_nobody_can_take_over() {
    let mut world = World::new(3);
    world.reports[2].health.fault = Some(Fault::Volume);
    world.stuck = vec![2];
    world.presences.fill(Presence::Ready { process: 1, takes_guests: false });
    assert_eq!((world.after(100), &world.excluded), (vec![0, 1, 2], &vec![(2, Fault::Volume)]));
    world.presences[2] = Presence::Ready { process: 2, takes_guests: false };
    world.after(1);
    assert_eq!(world.state.leases[2].unwrap().process, 2);
}

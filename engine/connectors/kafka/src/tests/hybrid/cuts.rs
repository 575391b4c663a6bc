//! Checkpoints in which one core has entered the next phase and the others haven't. A job rarely hits that moment, so the test
//! polls the readers itself.

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use tiderace_base::ids::CoreId;
use tiderace_engine::plan::Planner;

use super::*;
use crate::connect::{CoreInit, JobRun, Position, RunCheckpoints, SourceEvent, SourcePoll, SourceRef};

fn source(sql: &str) -> SourceRef {
    let plan = Planner::new().connectors(all_connectors()).plan(sql).unwrap();
    plan.graph.sources().next().unwrap().1.clone()
}

fn begin(sql: &str, positions: &[Position], worker: usize, workers: usize) -> SourceRef {
    let mut run = JobRun::default().on_worker(worker, workers, 0);
    run.cores = positions.len();
    run.buffer_bytes = 64 << 20;

    let version = u64::from(!positions[0].is_empty());
    let local = |core| if run.local_cores().contains(&core) { positions[core].clone() } else { Position::new() };
    let checkpoints = RunCheckpoints { version, positions: (0..run.cores).map(local).collect(), ..RunCheckpoints::default() };
    let source = source(sql);
    source.begin(&run.with_checkpoints(checkpoints)).unwrap();
    source
}

/// Returns the numbers that are read until the first core stores `phase`, or all have finished.
fn read_until(phase: &str, sql: &str, positions: &mut [Position], workers: usize) -> Vec<i64> {
    let cores = positions.len();
    let mut numbers = Vec::new();
    let mut polls = 0;
    let sources = Vec::from_iter((0..workers).map(|worker| begin(sql, positions, worker, workers)));
    let mut readers = Vec::from_iter(positions.iter().enumerate().map(|(core, position)| {
        let source = &sources[core * workers / cores];
        let init = CoreInit { core: CoreId(core as u16), cores };
        Some(if position.is_empty() { source.open(init) } else { source.reopen(init, position) }.unwrap())
    }));

    until(|| {
        for (slot, position) in readers.iter_mut().zip(&mut *positions) {
            let Some(reader) = slot else { continue };
            let mut events = Vec::new();
            let mut changed = Vec::new();
            reader.acknowledge(polls, polls + 1);

            let answer = reader.poll(1000, &mut events).unwrap();
            reader.position(&mut changed);
            position.extend(changed);
            position.retain(|_, entry| !entry.is_null());

            for event in events {
                let SourceEvent::Rows(batch) = event else { continue };
                numbers.extend(batch.rows["n"].as_primitive::<Int64Type>().values().iter().copied());
            }
            slot.take_if(|_| answer == SourcePoll::Finished);
            if position[&u64::MAX].get(phase).is_some() {
                return true;
            }
        }

        polls += 1;
        for (from, source) in sources.iter().enumerate() {
            for (to, message) in &source.take_peer_messages() {
                sources[*to].receive_peer_message(from, message).unwrap();
            }
        }

        readers.iter().all(Option::is_none)
    });

    for source in &sources {
        source.end();
    }

    numbers
}

#[test]
fn cores_that_were_in_different_phases_resume_together() {
    for (workers, rescales) in [(1, false), (3, false), (3, true)] {
        let archive = Archive::new(&format!("cuts-{workers}-{rescales}"), 200);
        archive.store(0..100);
        let sql = archive.table(&[BY_OFFSETS, TO_END]) + WINDOWS;

        let mut positions = vec![Position::new(); 3];
        let mut numbers = Vec::new();
        for (phase, added, cores) in [("history", 100..120, 6), ("live", 120..140, 3)] {
            numbers.extend(read_until(phase, &sql, &mut positions, workers));
            assert_eq!(positions.iter().filter(|position| position[&u64::MAX].get(phase).is_some()).count(), 1);
            archive.store(added);
            if rescales {
                positions = source(&sql).redistribute(&positions, cores, workers).unwrap();
            }
        }

        numbers.extend(read_until("the end", &sql, &mut positions, workers));
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..200));
    }
}

#[test]
#[should_panic(expected = "the history lacks at least 1 of")]
fn workers_add_up_their_skipped_rows_before_a_bounded_topic_ends() {
    let archive = Archive::new("cuts-hole", 30);
    archive.store((0..30).filter(|n| *n != 7));
    read_until("the end", &(archive.table(&[&by_time(80_000), TO_END]) + WINDOWS), &mut vec![Position::new(); 3], 3);
}

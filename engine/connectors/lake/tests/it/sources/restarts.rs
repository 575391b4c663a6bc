//! Checkpoints at any poll, on several workers. A job rarely hits these moments, so the tests poll the readers themselves.

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use tiderace_base::ids::CoreId;
use tiderace_connect::connect::{CoreInit, EventTime, JobRun, Position, SourceEvent, SourcePoll, SourceReader, SourceRef};
use tiderace_engine::plan::Planner;

use super::*;

struct Core {
    reader: Box<dyn SourceReader>,
    position: Position,
    polls: u64,
    watermark_us: i64,
}

struct Cluster {
    sql: String,
    workers: Vec<SourceRef>,
    cores: Vec<Core>,
    numbers: Vec<i64>,
}

impl Cluster {
    fn new(lake: &Lake) -> Self {
        let sql = sql(lake, &format!("{COLUMNS}, WATERMARK FOR ts AS ts"), ALL);
        Self { sql, workers: Vec::new(), cores: Vec::new(), numbers: Vec::new() }
    }

    /// Starts from the current positions. `meanwhile` runs after the start of each worker.
    fn restart(&mut self, workers: usize, cores: usize, mut meanwhile: impl FnMut()) {
        let plan = || Planner::new().connectors(connectors()).plan(&self.sql).unwrap().graph.sources().next().unwrap().1.clone();
        self.workers = (0..workers).map(|_| plan()).collect();

        let mut positions = Vec::from_iter(self.cores.drain(..).map(|core| core.position));
        self.workers[0].check_positions(&positions, false).unwrap();
        if positions.len() != cores {
            positions = self.workers[0].redistribute(&positions, cores, workers).unwrap();
        }

        for (worker, source) in self.workers.iter().enumerate() {
            let mut run = JobRun::default().on_worker(worker, workers, 0);
            run.cores = cores;
            source.begin(&run).unwrap();

            for core in run.local_cores() {
                let mut position = positions[core].clone();
                let mut changed = Vec::new();
                let mut reader = source.reopen(CoreInit { core: CoreId(core as u16), cores }, &position).unwrap();
                reader.position(&mut changed);
                position.extend(changed);
                self.cores.push(Core { reader, position, polls: 0, watermark_us: i64::MIN });
            }

            meanwhile();
        }
    }

    fn poll(&mut self, core: usize) -> SourcePoll {
        let Core { reader, position, polls, watermark_us } = &mut self.cores[core];
        let mut events = Vec::new();
        let mut times = Vec::new();
        let mut changed = Vec::new();
        reader.acknowledge(*polls, 1);
        *polls += 1;

        let answer = reader.poll(1000, &mut events).unwrap();
        reader.event_time(&mut times);
        reader.position(&mut changed);
        position.extend(changed);

        for event in events {
            let SourceEvent::Rows(batch) = event else { continue };
            let numbers = batch.rows["n"].as_primitive::<Int64Type>().values();
            assert!(numbers.iter().all(|n| n * SECOND_US > *watermark_us), "a row is late");
            self.numbers.extend(numbers.iter());
        }

        for (_, time) in times {
            let EventTime::Reached(us) = time else { continue };
            *watermark_us = us.max(*watermark_us);
        }

        for (from, source) in self.workers.iter().enumerate() {
            for (to, message) in &source.take_peer_messages() {
                self.workers[*to].receive_peer_message(from, message).unwrap();
            }
        }

        answer
    }

    #[track_caller]
    fn assert_reads_to(&mut self, end: i64) {
        for core in 0..self.cores.len() {
            while self.poll(core) == SourcePoll::More {}
        }
        self.numbers.sort_unstable();
        assert!(self.numbers.iter().copied().eq(0..end), "{} rows instead of {end}", self.numbers.len());
    }
}

#[test]
fn all_workers_read_the_snapshot_of_the_first_while_others_commit() {
    for lake in empty_tables() {
        append(&lake, 0..300);
        let mut cluster = Cluster::new(&lake);
        // In the checkpoint between the two, only the first worker knows the snapshot.
        for _ in 0..2 {
            cluster.restart(3, 3, || _ = append(&lake, 1000..1150));
        }
        cluster.assert_reads_to(300);
    }
}

#[test]
fn cores_at_different_commits_can_be_rescaled_again_and_again() {
    for lake in empty_tables() {
        append(&lake, 0..500);
        let mut cluster = Cluster::new(&followed(&lake));
        let mut end = 500;
        for (round, (workers, cores)) in [(2, 4), (1, 7), (1, 1), (3, 3), (3, 3), (2, 2), (1, 5), (3, 6)].into_iter().enumerate()
        {
            append(&lake, end..end + 130);
            end += 130;
            cluster.restart(workers, cores, || ());
            for core in 0..cores {
                let polls = [4, 29, 1, 12][(core + round) % 4];
                for _ in 0..polls {
                    cluster.poll(core);
                }
            }
            assert!(cluster.numbers.len() < end as usize);
        }

        cluster.assert_reads_to(end);
        cluster.restart(2, 2, || ());
        for _ in 0..3 {
            cluster.assert_reads_to(end);
        }
        assert!(cluster.cores.iter().all(|core| core.watermark_us == (end - 1) * SECOND_US));
    }
}

#[test]
fn a_restored_table_is_noticed_after_any_poll_of_any_core() {
    for polls in [1, 3, 100] {
        let lake = Lake::new(Format::Delta);
        create(&lake, fields());

        let mut cluster = Cluster::new(&followed(&lake));
        let restore = back_up(&lake);
        cluster.restart(1, 2, || ());
        append(&lake, 0..1000);
        cluster.restart(1, 2, || ());
        assert!((0..100).any(|_| cluster.poll(1) == SourcePoll::More && !cluster.numbers.is_empty()));

        for _ in 1..polls {
            cluster.poll(1);
        }
        restore();
        append(&lake, 1000..2000);
        cluster.restart(1, 2, || ());
        while cluster.poll(0) == SourcePoll::More {}
        let error = (0..2).find_map(|_| cluster.cores[1].reader.poll(1000, &mut Vec::new()).err()).unwrap();
        assert!(error.message.contains("was rolled back"), "{error}");
    }
}

#[test]
fn the_watermark_follows_the_oldest_unread_file() {
    // Delta's statistics are less exact around 1970.
    const FIRST: i64 = 1_700_000_000;

    for lake in empty_tables() {
        append(&lake, FIRST..FIRST + 500);
        let mut cluster = Cluster::new(&lake);
        cluster.restart(1, 1, || ());
        while cluster.numbers.len() <= 200 {
            cluster.poll(0);
        }
        assert_eq!(cluster.cores[0].watermark_us, (FIRST + 200) * SECOND_US - 1);
    }
}

#[test]
fn cores_share_a_large_file_and_resume_inside_its_row_groups() {
    const ROWS: i64 = 1_200_000;

    let lake = empty_tables().next().unwrap();
    commit(&lake, &adding([numbers(&lake, 0..ROWS, 100_000)]));
    delete(&lake, 0, ROWS - 10_000..ROWS);

    let mut cluster = Cluster::new(&lake);
    for core in [0, 1, 0, 1] {
        let before = cluster.numbers.len();
        cluster.restart(1, 2, || ());
        for _ in 0..4 {
            cluster.poll(core);
        }
        assert!(cluster.numbers.len() > before);
    }

    cluster.assert_reads_to(ROWS - 10_000);
}

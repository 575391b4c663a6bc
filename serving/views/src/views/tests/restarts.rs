//! Rows on disk, readers, and subscriptions that outlast a run.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use tiderace_base::error::Code;

use super::*;
use crate::store::block::Block;
use crate::store::space::PAGE_BYTES;
use crate::{Change, Delivered, Followed, Follower, ReplicaStream, WriteToken};

const MEMORY_BYTES: usize = 400_000;

fn options(folder: &Path) -> Options {
    Options::new(MEMORY_BYTES).spill_to(folder.to_owned())
}

/// A run that has restored `model` from `checkpoint`.
fn restore(options: Options, model: &Model, checkpoint: u64) -> Fixture {
    let mut job = Fixture::with(1, options);
    job.epoch = checkpoint - 1;
    job.epoch(&Vec::from_iter(model.clone()), &[]);
    job.epoch(&[], &[]);
    job
}

async fn select(views: &Views, sql: &str, read: Read) -> Model {
    let statement = views.prepare(sql, &[], Arc::new(|_: &str| true)).await.unwrap();
    collect(&statement, &views.snapshot(read).await.unwrap(), Vec::new()).await.unwrap()
}

#[derive(Default)]
struct Subscriber {
    delivered: Delivered,
    copy: Model,
}

/// Subscribes anew, and applies up to `count` rows to `copy`.
async fn resume(views: &Views, subscriber: &mut Subscriber, mut count: usize) {
    let Subscriber { delivered, copy } = subscriber;
    let mut subscription = views.subscribe_at("v", delivered.clone()).await.unwrap();
    while let Some(change) = tokio::task::unconstrained(subscription.next()).now_or_never() {
        match change.unwrap().unwrap() {
            Change::Progress { token, .. } => *delivered = Delivered { after: token, part: None },
            Change::Rows { time, rows: batch, diffs } => {
                for (row, diff) in rows(&batch).zip(diffs) {
                    let Some(left) = count.checked_sub(1) else { return };
                    count = left;
                    add(copy, row, diff);
                    delivered.part.get_or_insert((subscription.token_at(time).unwrap(), 0)).1 += 1;
                }
            }
        }
    }
}

#[tokio::test]
async fn a_view_on_disk_is_read_in_both_orders_and_directions_and_shrinks_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut job = Fixture::with(1, options(folder.path()));
    for n in 0..8 {
        job.epoch(&numbered(n * 1000..n * 1000 + 1000, n.into(), 1), &[]);
    }
    assert!(job.views.status()[1].disk_bytes > 200_000, "{:?}", job.views.status());

    for (sql, expected) in [
        ("SELECT count(*), sum(k) FROM v", "8000|31996000"),
        ("SELECT n FROM v WHERE k = 4321", "4"),
        ("SELECT count(*) FROM v WHERE name = 'x' AND n = 3", "1000"),
        ("SELECT k FROM v WHERE k < 5000 ORDER BY k DESC LIMIT 1 OFFSET 99", "4900"),
    ] {
        assert_eq!(job.text(sql, &[]).await.unwrap(), expected, "{sql}");
    }

    for n in 0..8 {
        job.epoch(&numbered(n * 1000..n * 1000 + 999, n.into(), -1), &[]);
    }
    assert_eq!(job.text("SELECT count(*) FROM v", &[]).await.unwrap(), "8");
}

#[tokio::test]
async fn a_subscriber_resumes_at_any_row_after_restarts_that_lose_the_last_checkpoints_step() {
    for seed in 0..8 {
        let folder = tempfile::tempdir().unwrap();
        let mut random = Random(seed << 32);
        let options = options(folder.path()).keep_history_in(Some(folder.path().join("history")));

        let mut model = Model::new();
        let mut subscriber = Subscriber::default();
        let mut checkpoint = 1;
        for _ in 0..5 {
            random.changes(&mut model, 80);
            let mut job = restore(options.clone(), &model, checkpoint);
            for _ in 0..=random.below(5) {
                resume(&job.views, &mut subscriber, random.below(60)).await;
                let count = random.below(60);
                job.epoch(&random.changes(&mut model, count), &[]);
            }
            checkpoint = job.epoch + 1;
        }

        resume(&restore(options, &model, checkpoint).views, &mut subscriber, usize::MAX).await;
        assert_eq!(subscriber.copy, model, "seed {seed}");
    }
}

#[tokio::test]
async fn without_a_history_a_token_resumes_only_over_the_same_rows() {
    let run =
        |rows, checkpoint| restore(Options::new(MEMORY_BYTES), &Model::from_iter(numbered(0..rows, 0, 1)), checkpoint).views;
    let mut subscriber = Subscriber::default();
    resume(&run(3, 1), &mut subscriber, usize::MAX).await;
    assert!(run(3, 9).subscribe_at("v", subscriber.delivered.clone()).await.is_ok());
    assert!(run(4, 9).subscribe_at("v", subscriber.delivered).await.is_err());
}

fn ready_bytes(stream: &mut ReplicaStream) -> Vec<u8> {
    std::iter::from_fn(|| stream.next().now_or_never()).flat_map(Result::unwrap).collect()
}

#[tokio::test]
async fn a_reader_keeps_its_last_version_through_cut_streams_and_new_runs() {
    let folder = tempfile::tempdir().unwrap();
    let mut random = Random(7);
    let mut follower = Follower::new(options(folder.path()));
    let mut all_views = Vec::new();
    let mut model = Model::new();
    let mut subscriber = Subscriber::default();
    let mut checkpoint = 1;

    for run in 0..6 {
        let before = model.clone();
        let mut committed = Model::new();
        random.changes(&mut model, 100);
        let mut job = restore(Options::new(1 << 20), &model, checkpoint);

        // The later runs have another catalog.
        let mut stream = job.views.replicate("job", |view| view != "w" || run > 2);
        let mut bytes = ready_bytes(&mut stream);
        if let Some(views) = all_views.last() {
            follower.follow(&mut &bytes[..bytes.len() - 700], &mut |_| panic!("nothing is complete")).unwrap();
            assert_eq!(select(views, "SELECT * FROM v", Read::Latest).await, before);
        }

        for epoch in 0..6 {
            committed.clone_from(&model);
            job.epoch(&random.changes(&mut model, 30), &[]);
            job.views.write_listener()(1, job.epoch + 1, job.epoch);
            bytes.extend(if epoch == 5 || random.below(2) == 0 { ready_bytes(&mut stream) } else { Vec::new() });
        }

        let mut report = |event: Followed<'_>| {
            if let Followed::Views(_, views) = event {
                all_views.push(views.clone())
            }
        };
        follower.follow(&mut &bytes[..], &mut report).unwrap();

        let views = all_views.last().unwrap();
        for (read, expected) in [(Read::Latest, &model), (Read::Committed, &committed)] {
            assert_eq!(&select(views, "SELECT * FROM v", read).await, expected);
            let named = Model::from_iter(expected.clone().into_iter().filter(|(row, _)| row.1.as_deref() == Some("a")));
            assert_eq!(select(views, "SELECT * FROM v WHERE name = 'a'", read).await, named);
            let last_write = [WriteToken::parse(&format!("1.{}", job.epoch)).unwrap()];
            assert_eq!(views.snapshot_after(read, &last_write).now_or_never().is_some(), read == Read::Latest);
        }

        resume(views, &mut subscriber, usize::MAX).await;
        assert_eq!(subscriber.copy, committed);
        checkpoint = job.epoch + 1;
    }

    assert_eq!(all_views.len(), 2);
}

#[tokio::test]
async fn committed_reads_and_subscribers_skip_checkpoints_within_a_snapshot() {
    for seed in 0..8 {
        let folder = tempfile::tempdir().unwrap();
        let mut random = Random(seed << 32);
        let options = options(folder.path()).keep_history_in(Some(folder.path().join("history")));
        let mut model = Model::new();
        random.changes(&mut model, 50);

        let mut subscriber = Subscriber::default();
        let mut job = restore(options.clone(), &model, 1);
        resume(&job.views, &mut subscriber, usize::MAX).await;
        job.epoch(&[], &[]);
        let epoch = job.epoch;
        drop(job);

        // The next run has emptied the view, and fills it again.
        let mut job = Fixture::with(1, options);
        job.epoch = epoch - 1;
        model.clear();

        let mut committed = None;
        for step in 0..12 {
            let is_consistent = step > 2 && random.below(3) == 0 || step == 10;
            if !is_consistent {
                job.writer.skip(job.epoch + 1);
            }
            job.epoch(&random.changes(&mut model, 20 * step.min(1)), &[]);

            // A checkpoint is published with the epoch after it.
            match &committed {
                Some(expected) => {
                    assert_eq!(&select(&job.views, "SELECT * FROM v", Read::Committed).await, expected, "seed {seed}");
                    resume(&job.views, &mut subscriber, usize::MAX).await;
                    assert_eq!(&subscriber.copy, expected, "seed {seed}");
                }
                None => assert!(job.views.snapshot(Read::Committed).now_or_never().is_none(), "seed {seed}"),
            }
            if is_consistent {
                committed = Some(model.clone());
            }
        }
    }
}

#[tokio::test]
async fn nothing_is_read_while_another_process_may_serve_the_job() {
    let job = restore(Options::new(MEMORY_BYTES), &Model::from_iter(numbered(0..3, 0, 1)), 1);
    let is_current = Arc::new(AtomicBool::new(false));
    let shared = is_current.clone();
    job.views.confirm_reads_with(move || shared.load(Ordering::Relaxed));
    for read in [Read::Latest, Read::Committed] {
        assert_eq!(job.views.snapshot(read).await.unwrap_err().code, Code::ViewNotServed);
    }
    assert!(job.views.subscribe_at("v", Delivered::default()).await.is_err());
    assert!(job.views.replicate("job", |_| true).next().await.is_err());

    is_current.store(true, Ordering::Relaxed);
    assert_eq!(select(&job.views, "SELECT * FROM v", Read::Committed).await.len(), 3);
}

#[test]
fn any_block_that_parses_can_be_read() {
    let mut random = Random(1);
    let mut entries = crate::store::block::Entries::default();
    for entry in [(&b"a"[..], 1), (b"bc", -2), (b"def", 1)] {
        entries.push(entry);
    }

    let valid = entries.seal().unwrap().bytes().to_vec();
    for _ in 0..2000 {
        let mut bytes = valid[..valid.len() - random.below(2)].to_vec();
        bytes[random.below(20)] = random.below(50) as u8;
        assert!(Block::parse(bytes.into()).is_none_or(|block| block.entries().all(|(row, _)| row.len() < valid.len())));
    }
}

#[tokio::test]
async fn small_steps_of_a_followed_view_go_to_disk() {
    let folder = tempfile::tempdir().unwrap();
    let mut job = restore(options(folder.path()), &Model::new(), 1);
    resume(&job.views, &mut Subscriber::default(), usize::MAX).await;
    job.epoch(&numbered(0..1, 0, 1), &[]);
    job.epoch(&[], &[]);
    assert_eq!(job.views.store.published.borrow().timeline(Read::Committed).histories[1].disk_bytes(), PAGE_BYTES);
}

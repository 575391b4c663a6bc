//! Versions and subscriptions, when cores run apart.

use std::collections::VecDeque;

use futures::FutureExt;
use tiderace_base::error::Code;

use super::*;
use crate::{Change, Start, Subscription};

const EPOCHS: u64 = 24;
const EPOCHS_PER_CHECKPOINT: u64 = 4;

/// The events of each view on each core, and both views after each epoch. A row may be deleted on another core than it was
/// inserted on, and all but the first lane may end early.
fn script(random: &mut Random, cores: usize) -> (Vec<VecDeque<FeedEvent>>, Vec<[Model; 2]>) {
    let ends: Vec<u64> =
        (0..2 * cores).map(|lane| if lane == 0 { EPOCHS } else { EPOCHS.min(5 + random.below(40) as u64) }).collect();
    let mut lanes: Vec<_> = ends.iter().map(|_| VecDeque::new()).collect();
    let (mut models, mut states) = (<[Model; 2]>::default(), Vec::new());
    for epoch in 0..=EPOCHS {
        for (lane, events) in lanes.iter_mut().enumerate().filter(|(lane, _)| epoch <= ends[*lane]) {
            let view = lane % 2;
            for _ in 0..random.below(3) {
                let count = 1 + random.below(12);
                events.push_back(FeedEvent::Rows(view, Epoch(epoch), batch(&random.changes(&mut models[view], count))));
            }
            events.push_back(mark(view, lane / 2, epoch, epoch.div_ceil(EPOCHS_PER_CHECKPOINT), epoch == ends[lane]));
        }
        states.push(models.clone());
    }
    (lanes, states)
}

/// Applies all changes to `model`. Returns it at each progress, with time and token.
async fn follow(mut subscription: Subscription, mut model: Model) -> Vec<(u64, Option<String>, Model)> {
    let (mut seen, mut has_inserted) = (Vec::new(), false);
    while let Some(change) = subscription.next().await.unwrap() {
        match change {
            Change::Rows { rows: batch, diffs, .. } => rows(&batch).zip(diffs).for_each(|(row, diff)| {
                assert!(diff > 0 || diff < 0 && !has_inserted, "deletions come first");
                has_inserted = diff > 0;
                add(&mut model, row, diff);
            }),
            Change::Progress { time, token } => {
                seen.push((time, token, model.clone()));
                has_inserted = false;
            }
        }
    }
    seen
}

#[tokio::test]
async fn every_version_and_every_change_matches_the_model() {
    for seed in 0..6 {
        check_run(Random(seed << 32), 1 + seed as usize % 3).await;
    }
}

async fn check_run(mut random: Random, cores: usize) {
    let (mut lanes, states) = script(&mut random, cores);
    let epoch_of = |read, time: u64| if read == Read::Latest { time } else { time * EPOCHS_PER_CHECKPOINT } as usize;
    let mut job = Fixture::new(cores, 1 << 30);
    let (mut pinned, mut followers, mut complete) = (BTreeMap::new(), Vec::new(), 0);
    while !lanes.is_empty() {
        let lane = random.below(lanes.len());
        job.apply(lanes[lane].pop_front().unwrap());
        lanes.retain(|events| !events.is_empty());
        // The news of a checkpoint may overtake its rows, or lag far behind.
        complete = (complete + u64::from(random.below(15 * cores) == 0)).min(EPOCHS / EPOCHS_PER_CHECKPOINT);
        job.apply(FeedEvent::Committed(complete));
        tokio::task::yield_now().await;
        for read in [Read::Latest, Read::Committed] {
            let Some(Ok(snapshot)) = job.views.snapshot(read).now_or_never() else { continue };
            assert!(read == Read::Latest || snapshot.time <= complete);
            pinned.entry((epoch_of(read, snapshot.time), read as u8)).or_insert(snapshot);
            if !followers.iter().any(|(other, _)| *other == read) {
                let subscription = job.views.subscribe("v", read, Start::Snapshot).await.unwrap();
                followers.push((read, tokio::spawn(follow(subscription, Model::new()))));
            }
        }
    }
    job.apply(FeedEvent::Committed(EPOCHS / EPOCHS_PER_CHECKPOINT));
    job.views.store.end(Ok(()));
    assert!(pinned.len() > 10 && followers.len() == 2);
    for (view, sql) in ["SELECT * FROM v", "SELECT * FROM w"].into_iter().enumerate() {
        let statement = job.prepare(sql).await.unwrap();
        for ((epoch, _), snapshot) in &pinned {
            assert_eq!(collect(&statement, snapshot, Vec::new()).await.unwrap(), states[*epoch][view], "epoch {epoch}");
        }
    }
    for (read, follower) in followers {
        let seen = follower.await.unwrap();
        assert_eq!(epoch_of(read, seen.last().unwrap().0), EPOCHS as usize);
        for (time, token, model) in seen {
            assert_eq!((&model, token.is_some()), (&states[epoch_of(read, time)][0], read == Read::Committed));
            let Some(token) = token else { continue };
            let resumed = job.views.subscribe("v", read, Start::After(token)).await.unwrap();
            assert_eq!(follow(resumed, model).await.pop().unwrap().2, states[EPOCHS as usize][0]);
        }
    }
}

#[tokio::test]
async fn a_token_resumes_only_the_same_rows_of_the_same_view() {
    let run = |n| {
        let (mut job, rows) = (Fixture::new(1, 1 << 30), numbered(0..3, n, 1));
        job.epoch(&rows, &rows);
        job.epoch(&[], &[]);
        job.views
    };
    let first = run(1).subscribe("v", Read::Committed, Start::Now).await.unwrap().next().await;
    let Ok(Some(Change::Progress { time: 1, token: Some(token) })) = first else { panic!("{first:?}") };
    let gone = Some(Code::HistoryGone);
    for (n, view, read, token, expected) in [
        (1, "v", Read::Committed, token.clone(), None),
        (2, "v", Read::Committed, token.clone(), gone),
        (1, "w", Read::Committed, token.clone(), gone),
        (1, "v", Read::Committed, format!("9{token}"), gone),
        (1, "v", Read::Committed, "nonsense".to_owned(), gone),
        (1, "v", Read::Latest, token, Some(Code::Unsupported)),
    ] {
        assert_eq!(run(n).subscribe(view, read, Start::After(token)).await.err().map(|error| error.code), expected);
    }
}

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
    let mut models = <[Model; 2]>::default();
    let mut states = Vec::new();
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
    let mut seen = Vec::new();
    let mut has_inserted = false;
    while let Some(change) = subscription.next().await.unwrap() {
        match change {
            Change::Rows { rows: batch, diffs, .. } => {
                for (row, diff) in rows(&batch).zip(diffs) {
                    assert!(diff > 0 || diff < 0 && !has_inserted, "deletions come first");
                    has_inserted = diff > 0;
                    add(&mut model, row, diff);
                }
            }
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
    let mut pinned = BTreeMap::new();
    let mut followers = Vec::new();
    let mut complete = 0;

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
        let mut job = Fixture::new(1, 1 << 30);
        let rows = numbered(0..3, n, 1);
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

async fn filtered(job: &Fixture, condition: &str, read: Read, start: Start) -> Result<Subscription> {
    job.views.subscribe_to_rows(&job.prepare(&format!("SELECT * FROM v WHERE {condition}")).await?, Vec::new(), read, start).await
}

#[tokio::test]
async fn a_filtered_subscription_follows_the_rows_that_pass() {
    let even = format!("k IN ({})", Vec::from_iter((-70..70).map(|k| (2 * k).to_string())).join(", "));
    let conditions: [(&str, fn(&Row) -> bool); 11] = [
        ("k = 1 + 2", |row| row.0 == Some(3)),
        (&even, |row| row.0.is_some_and(|k| k % 2 == 0)),
        ("k = ANY(ARRAY[1, 4]) AND n <> 2", |row| matches!(row.0, Some(1 | 4)) && row.2 != 2),
        ("k NOT BETWEEN -3 AND 5", |row| row.0.is_some_and(|k| !(-3..=5).contains(&k))),
        ("k > 1.5 AND k < 6.5", |row| matches!(row.0, Some(2..=6))),
        ("name = lower('AB') AND n >= 2", |row| row.1.as_deref() == Some("ab") && row.2 >= 2),
        ("name IS NULL OR k < n", |row| row.1.is_none() || row.0.is_some_and(|k| i64::from(k) < row.2)),
        ("n % 3 > 0 AND n % 3 < 2", |row| row.2 % 3 == 1),
        ("TIMESTAMP '2027-01-01 00:00:00' > DATE '2026-01-01'", |_| true),
        ("k = NULL", |_| false),
        ("k > 5 AND k < 2", |_| false),
    ];

    let mut job = Fixture::new(1, 1 << 30);
    let mut random = Random(7);
    let mut model = Model::new();
    let mut states = vec![Model::new()];
    let mut subscriptions = Vec::new();

    for epoch in 1..=12 {
        job.epoch(&random.changes(&mut model, 150), &[]);
        states.push(model.clone());
        for (condition, _) in conditions.iter().filter(|_| epoch == 4) {
            subscriptions.push(filtered(&job, condition, Read::Committed, Start::Snapshot).await.expect(condition));
        }
    }

    job.views.store.end(Ok(()));
    for ((condition, passes), subscription) in conditions.into_iter().zip(subscriptions) {
        let seen = follow(subscription, Model::new()).await;
        for (time, _, model) in &seen {
            assert!(model.iter().eq(states[*time as usize].iter().filter(|(row, _)| passes(row))), "{condition} at {time}");
        }
        let resume = |condition| filtered(&job, condition, Read::Committed, Start::After(seen[3].1.clone().unwrap()));
        assert_eq!(follow(resume(condition).await.unwrap(), seen[3].2.clone()).await, seen[3..]);
        assert_eq!(resume("k = 9").await.unwrap_err().code, Code::HistoryGone);
    }

    for (condition, why) in [
        ("name LIKE '%a'", "a function or a pattern"),
        ("repeat(name, n) = 'a'", "a function or a pattern"),
        ("n < random()", "a value that changes"),
        ("now() < DATE '2030-01-01'", "a value that changes"),
        ("k IN (SELECT k FROM w)", "a subquery"),
        (&format!("name = '{}'", "x".repeat(1 << 20)), "too large values"),
        ("k > 0 LIMIT 1", "other clauses"),
        (&["k = n"; 30].join(" OR "), "more than 100"),
    ] {
        let error = filtered(&job, condition, Read::Latest, Start::Now).await.expect_err(condition);
        assert!(error.message.contains(why), "{condition}: {error}");
    }
}

#[tokio::test]
async fn an_epoch_that_exceeds_the_history_reaches_those_who_wait_for_it() {
    for read in [Read::Latest, Read::Committed] {
        let mut job = Fixture::new(1, 1 << 20);
        let mut burst = numbered(0..100, 0, 1);
        for (row, _) in &mut burst {
            row.1 = Some("x".repeat(1200));
        }

        for _ in 0..2 {
            job.epoch(&[], &[]);
        }

        let subscription = job.views.subscribe("v", read, Start::Now).await.unwrap();
        job.epoch(&burst, &[]);
        job.epoch(&[], &numbered(0..1, 0, 1));
        job.views.store.end(Ok(()));
        assert_eq!(follow(subscription, Model::new()).await.pop().unwrap().2, Model::from_iter(burst));

        job.epoch(&[], &[]);
        assert_eq!(job.views.store.published.borrow().timeline(read).histories[1].memory_bytes(), 0);
    }
}

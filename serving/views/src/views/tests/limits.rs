//! What happens when memory runs short.

use tiderace_base::error::Code;

use super::*;
use crate::{Change, Start};

#[tokio::test]
async fn the_largest_view_stops_being_served_and_the_others_go_on() {
    let mut job = Fixture::new(1, 100_000);
    job.epoch(&numbered(0..2000, 0, 1), &numbered(0..3, 0, 1));
    job.epoch(&[], &numbered(3..5, 0, 1));
    assert_eq!(job.text("SELECT * FROM v", &[]).await.unwrap_err().code, Code::ViewNotServed);
    assert_eq!(job.text("SELECT count(*) FROM w", &[]).await.unwrap(), "5");
    let status: Vec<_> = job.views.status().iter().map(|view| (view.state.name(), view.rows)).collect();
    assert_eq!(status, [("not copied", 0), ("stopped", 0), ("served", 5)]);
}

#[tokio::test]
async fn slow_readers_get_errors_and_the_view_stays_served() {
    let mut job = Fixture::new(1, 200_000);
    job.epoch(&numbered(0..200, 0, 1), &[]);

    let mut busy = job.views.subscribe("v", Read::Latest, Start::Now).await.unwrap();
    let mut quiet = job.views.subscribe("w", Read::Latest, Start::Now).await.unwrap();
    job.epoch(&[], &numbered(0..1, 0, 1));

    let mut pinned = Vec::new();
    for n in 0..30 {
        pinned.push(job.latest().await);
        job.epoch(&[numbered(0..200, n, -1), numbered(0..200, n + 1, 1)].concat(), &[]);
    }

    let all = job.prepare("SELECT * FROM v").await.unwrap();
    assert_eq!(collect(&all, &pinned[0], Vec::new()).await.unwrap_err().code, Code::HistoryGone);
    assert_eq!(collect(&all, &pinned[27], Vec::new()).await.unwrap(), Model::from_iter(numbered(0..200, 27, 1)));
    assert_eq!(busy.next().await.unwrap_err().code, Code::HistoryGone);

    quiet.next().await.unwrap();
    assert!(matches!(quiet.next().await, Ok(Some(Change::Rows { time: 2, .. }))));
}

#[tokio::test]
async fn large_results_stream_and_large_queries_fail() {
    let mut job = Fixture::new(1, 1 << 20);
    job.epoch(&numbered(0..300, 0, 1), &numbered(0..1, 0, 1 << 50));

    for sql in [
        "SELECT * FROM v a, v b ORDER BY a.k + b.k",
        "SELECT count(*) OVER () FROM v a, v b",
        "SELECT count(*) FROM v a, v b, v c, v d",
        "SELECT repeat(name, 1000000) FROM v",
    ] {
        assert_eq!(job.text(sql, &[]).await.unwrap_err().code, Code::ClientLimit, "{sql}");
    }

    let snapshot = job.latest().await;
    let mut endless = job.prepare("SELECT * FROM w").await.unwrap().execute(&snapshot, Vec::new());
    assert!(endless.try_next().await.unwrap().is_some());

    // More endless queries than threads.
    let sum = job.prepare("SELECT sum(n) FROM w").await.unwrap();
    let _running = [(); 3].map(|()| sum.execute(&snapshot, Vec::new()));
    assert_eq!(job.text("SELECT count(*) FROM v", &[]).await.unwrap(), "300");
}

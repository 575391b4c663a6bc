//! What a job tells of its sources and sinks, while it runs and when it is deleted.

use std::time::Duration;

use serde_json::json;
use tiderace_crds::admin::Notice;

use crate::JOBS;
use crate::api_server::{ApiServer, Propagation};
use crate::operator::{Timeline, World, condition, is_ready};

const MINUTE: Duration = Duration::from_secs(60);

fn notice(condition: &str, message: &str) -> Vec<Notice> {
    vec![Notice { condition: condition.to_owned(), message: message.to_owned() }]
}

/// The notes of the events with that reason.
fn events(server: &ApiServer, reason: &str) -> String {
    server.state().events.iter().filter(|event| event["reason"] == reason).map(|event| event["note"].to_string()).collect()
}

#[tokio::test]
async fn a_held_watermark_is_told_soon_and_costs_one_write() {
    let mut time = Timeline::new();
    time.apply("orders", json!({}));
    time.run(6 * MINUTE, |_| false).await;

    let held = |server: &ApiServer| condition(&server.get(JOBS, "orders").unwrap(), "WatermarkHeld")["message"] == "orders/7";
    let before = time.world.server.state().asked.len();
    time.world.server.state().workers.notices = (notice(Notice::WATERMARK_HELD, "orders/7"), 1);
    assert!(time.run(2 * MINUTE, held).await <= MINUTE);

    time.run(MINUTE, |_| false).await;
    let settled = time.world.server.state().asked.len();
    time.run(10 * MINUTE, |_| false).await;
    assert_eq!(time.world.server.state().asked.len(), settled);
    assert_eq!(time.world.server.state().asked[before..].iter().filter(|asked| asked.verb == "patch").count(), 1);
    assert!(is_ready(&time.world.server.get(JOBS, "orders").unwrap()));

    time.world.server.state().workers.notices = (Vec::new(), 2);
    assert!(time.run(3 * MINUTE, |server| !held(server)).await < 2 * MINUTE);
}

#[tokio::test]
async fn missing_output_and_a_paused_table_are_a_warning_and_an_event() {
    for (kind, reason, message) in
        [(Notice::OUTPUT_MISSING, "OutputMissing", "part-7.json"), (Notice::TABLE_PAUSED, "TablePaused", "pages")]
    {
        let mut time = Timeline::new();
        time.apply("orders", json!({}));
        time.run(MINUTE, |_| false).await;
        time.world.server.state().workers.notices = (notice(kind, message), 1);
        time.run(3 * MINUTE, |server| events(server, reason).contains(message)).await;
        let job = time.world.server.get(JOBS, "orders").unwrap();
        assert!(events(&time.world.server, reason).contains(message));
        assert!(condition(&job, "Warning")["reason"] == reason && is_ready(&job), "{job}");
    }
}

#[tokio::test]
async fn a_deletion_tells_of_unsent_rows_only_when_its_time_is_over() {
    for propagation in [Propagation::Background, Propagation::Foreground] {
        for (seconds, is_told) in [(10, false), (1000, true)] {
            let mut world = World::new();
            world.change(json!({"deletion": {"timeoutSeconds": 30}}));
            world.until_ready("Running").await;
            world.server.state().workers.drains_for_ms = seconds * 1000;
            world.server.state().workers.unsent_rows = Some(42);
            world.server.delete_by(JOBS, "orders", propagation);
            world.until_gone().await;

            assert_eq!(
                events(&world.server, "RowsNotSent").contains("42 rows of sink `out`"),
                is_told,
                "{propagation:?} {seconds}"
            );
        }
    }
}

#[tokio::test]
async fn a_slot_goes_with_the_checkpoints_or_is_told() {
    for (retention, state, kept) in
        [("Delete", "Running", None), ("Retain", "Running", Some("volume")), ("Delete", "Suspended", Some("no worker"))]
    {
        let mut world = World::new();
        world.server.state().workers.notices = (notice(Notice::REPLICATION_SLOT, "slot 's'"), 1);
        for state in ["Running", state] {
            world.change(json!({"state": state, "storage": {"size": "1Gi", "retention": retention}}));
            world.until_ready(state).await;
        }

        world.restart();
        world.server.delete(JOBS, "orders");
        world.until_gone().await;
        assert_eq!(world.server.state().workers.has_dropped_slots, kept.is_none());
        assert_eq!(events(&world.server, "SlotDropped").is_empty(), kept.is_some());
        let told = events(&world.server, "SlotKept");
        assert!(kept.map_or(told.is_empty(), |why| told.contains(why) && told.contains("slot 's'")), "{told}");
    }
}

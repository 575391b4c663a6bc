//! Changes, a new password and an outage, with a real broker.

use std::fs;

use super::super::kafka::{Orders, shell};
use super::super::{holds, until};
use super::{Deployment, assert_says};

fn on_broker(orders: &Orders, script: &str) {
    let output = shell(&orders.broker.home, orders.broker.port, script).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

#[test]
fn totals_survive_changes_a_new_password_and_a_restart_during_an_outage() {
    let mut job = Deployment::new();
    let mut orders = Orders::new(&job.pods.root());
    let port = orders.broker.port;
    let login = format!(
        ":{}', 'properties.security.protocol' = 'SASL_PLAINTEXT', 'properties.sasl.mechanism' = 'SCRAM-SHA-256',
         'properties.sasl.username' = 'tiderace', 'properties.sasl.password' = SECRET 'password'",
        port + 1
    );

    let sql = orders.sql().replacen(&format!(":{port}'"), &login, 1);
    let password = job.pods.path(0, "secrets/password");
    fs::create_dir_all(password.parent().unwrap()).unwrap();
    fs::write(&password, "tiderace-secret").unwrap();
    job.change(&sql, (1, 1), "KeepOrEmpty");

    let filtered = sql.replace("FROM orders GROUP", "FROM orders WHERE id >= 0 GROUP");
    for (sql, cores) in [(sql.replace("sum(", "SUM("), 2), (filtered, 1)] {
        orders.make_progress();
        orders.put_in_flight(&job.pods, 0);
        assert_says(&job.change(&sql, (1, cores), "KeepOrEmpty"), "Checkpoint", "rescaled");
    }
    orders.make_progress();

    // Open connections outlive the old password, but not a restart of the broker.
    let change_password = format!(
        "\"$0\" tool kafka.admin.ConfigCommand --bootstrap-server 127.0.0.1:{port} --alter --entity-type users \
         --entity-name tiderace --add-config 'SCRAM-SHA-256=[password=second-secret]' && \"$0\" kill"
    );
    on_broker(&orders, &change_password);
    job.await_status(0, |status| status["standingStill"].is_string());
    job.pods.await_metric(0, "tiderace_standing_still", |value| value == 1.0);
    on_broker(&orders, "\"$0\" start >/dev/null 2>&1 </dev/null");
    job.await_status(0, |status| status["standingStill"].as_str().is_some_and(|why| why.contains("authentication")));
    until("the cause in the log", || holds(job.pods.log(0).contains("authentication"), ()));

    fs::write(&password, "second-secret").unwrap();
    orders.make_progress();
    job.await_status(0, |status| status["standingStill"].is_null() && status["behindRecords"] == 0);
    assert!(!job.pods.log(0).contains("second-secret"));

    on_broker(&orders, "\"$0\" kill");
    job.kill();
    job.pods.start(0);
    job.await_status(0, |status| status["standingStill"].as_str().is_some_and(|why| why.starts_with("waiting to start")));
    on_broker(&orders, "\"$0\" start >/dev/null 2>&1 </dev/null");
    orders.make_progress();
    job.drain();
}

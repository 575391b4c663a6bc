//! A job that follows the hint of an error resumes from its checkpoint.

use rdkafka::admin::{AdminOptions, AlterConfig, ResourceSpecifier};

use super::broker::{SHARED, done};
use super::exactly_once::{EARLIEST, ONCE};
use super::*;
use crate::error::Code;

/// A job copies 0, 1 and 2, and fails at 1.
struct Case {
    topic: &'static [(&'static str, &'static str)],
    /// The sink's other columns, and their values.
    columns: (&'static str, &'static str),
    options: &'static [&'static str],
    code: Code,
    /// The option that the error names, with the value to set.
    advised: &'static str,
    written: &'static [i64],
}

const LONG: (&str, &str) = ("s STRING", "repeat('x', CASE WHEN n = 1 THEN 5000 ELSE 1 END)");
const CASES: &[Case] = &[
    Case {
        topic: &[],
        columns: LONG,
        options: &["'properties.max.request.size' = '2000'"],
        code: Code::RecordTooLong,
        advised: "'properties.max.request.size' = '20000'",
        written: &[0, 1, 2],
    },
    Case {
        topic: &[("max.message.bytes", "2000")],
        columns: LONG,
        options: &[],
        code: Code::RecordTooLong,
        advised: "'on_error' = 'skip'",
        written: &[0, 2],
    },
];

#[test]
fn the_advice_for_records_that_a_topic_rejects_keeps_the_checkpoint() {
    for (at, case) in CASES.iter().enumerate() {
        let [input, output] = ["in", "out"].map(|end| format!("hint-{at}-{end}"));
        let directory = tempfile::tempdir().unwrap();
        SHARED.topic(&input, 1);
        SHARED.topic_with(&output, 1, case.topic);

        let start = |options: &[&str]| {
            let sql = SHARED.table("t (n BIGINT)", &input, &[EARLIEST])
                + &SHARED.table(&format!("o (n BIGINT, {})", case.columns.0), &output, options)
                + &format!("INSERT INTO o SELECT n, {} FROM t;", case.columns.1);
            kept(&sql, directory.path()).start().unwrap()
        };

        let written = || {
            let number = |value: &String| serde_json::from_str::<serde_json::Value>(value).unwrap()["n"].as_i64().unwrap();
            Vec::from_iter(SHARED.values(&output, 1).iter().map(number))
        };
        SHARED.send_numbers(&input, 1, 0..1);

        let first = start(case.options);
        until(|| written() == [0]);
        first.checkpoint().unwrap();
        SHARED.send_numbers(&input, 1, 1..2);

        let error = ended(&first).unwrap_err();
        let option = case.advised.split('\'').nth(1).unwrap();
        assert!(error.code == case.code && format!("{} {:?}", error.message, error.hint).contains(option), "{error}");
        drop(first);
        SHARED.send_numbers(&input, 1, 2..3);

        let second = start(&[case.advised]);
        until(|| written().contains(&2));
        second.stop().unwrap();
        assert_eq!(written(), case.written, "{}", case.advised);
    }
}

#[test]
fn the_advice_for_a_topic_that_has_become_compacted_can_be_followed() {
    let [input, output, keyed] = ["hint-keys-in", "hint-keys-out", "hint-keys-new"];
    for topic in &[input, output] {
        SHARED.topic(topic, 1);
    }
    SHARED.topic_with(keyed, 1, &[("cleanup.policy", "compact")]);

    let sql = |topic: &str, options: &[&str]| {
        SHARED.table("t (n BIGINT)", input, &[EARLIEST])
            + &SHARED.table("o (n BIGINT)", topic, options)
            + "INSERT INTO o SELECT n FROM t;"
    };

    let set_policy = |policy: &str| {
        let config = AlterConfig::new(ResourceSpecifier::Topic(output)).set("cleanup.policy", policy).set("retention.ms", "-1");
        done(SHARED.admin.alter_configs([&config], &AdminOptions::new())).unwrap().remove(0).unwrap();
    };
    let directory = tempfile::tempdir().unwrap();
    let start = || kept(&sql(output, &[ONCE]), directory.path()).start();
    let first = start().unwrap();
    SHARED.send_numbers(input, 1, 0..1);
    until(|| SHARED.values(output, 1).len() == 1);
    set_policy("compact");

    // The broker applies a change of policy some time later.
    let mut sent = 1;
    until(|| {
        SHARED.send_numbers(input, 1, sent..sent + 1);
        sent += 1;
        first.job().is_settled()
    });

    let error = ended(&first).unwrap_err();
    assert!(
        error.hint.as_ref().is_some_and(|hint| hint.contains("'delete' and resume, or in a new job set 'key.fields'")),
        "{error}"
    );

    drop(first);
    set_policy("delete");

    let mut resumed: Option<Pipeline> = None;
    until(|| {
        if resumed.as_ref().is_none_or(|job| job.job().is_settled()) {
            drop(resumed.take());
            resumed = start().ok();
        }
        resumed.as_ref().is_some_and(|job| job.checkpoint().is_ok()) && SHARED.values(output, 1).len() >= sent as usize
    });
    assert_eq!(sorted(SHARED.values(output, 1)), numbers(0..sent));

    let _new = job(&sql(keyed, &["'format' = 'json'", "'key.format' = 'json'", "'key.fields' = 'n'"])).start().unwrap();
    until(|| sorted(SHARED.values(keyed, 1)) == numbers(0..sent));
}

//! Planning, which needs neither the files nor the broker.

use tiderace_engine::plan::{JobPlan, Planner};

use super::*;

fn sql(options: &[&str]) -> String {
    table(Path::new("/nowhere"), "none", 1, options) + WINDOWS
}

fn plan(sql: &str) -> Result<JobPlan, Diagnostic> {
    Planner::new().connectors(all_connectors()).plan(sql).map_err(|errors| {
        let [error] = errors.0.try_into().unwrap();
        error
    })
}

#[test]
fn errors_name_options_as_the_user_writes_them() {
    for (option, expected) in [
        ("'old.source.recursiv' = 'true'", "unknown option 'old.source.recursiv' / did you mean 'old.source.recursive'?"),
        ("'switch.on-gaps' = 'fail'", "did you mean 'switch.on-gap'?"),
        ("'live.scan.reader' = 'x'", "option 'live.scan.reader' must be one of"),
        ("'live.on_error' = 'skip'", "applies to the whole table / write 'on_error'"),
        ("'live.scan.startup.mode' = 'latest-offset'", "option 'live.scan.startup.mode' conflicts with the switch"),
        ("'old.source.monitor-interval' = '1 s'", "source 'old' (connector 'filesystem') never ends"),
        (&by_time(0), "cannot be combined"),
    ] {
        assert_fails(plan(&sql(&[BY_OFFSETS, option])), expected);
    }

    for (valid, invalid, expected) in [
        (BY_OFFSETS, "on_error = 'fail'", "'switch.offset-columns' or 'switch.timestamp' is missing"),
        (BY_OFFSETS, "'switch.timestamp' = '2024-01-01 00:00:00'", "with a zone"),
        ("'old.path' = '/nowhere',", "", "option 'old.path' is missing"),
        ("old,live", "live,old", "source 'live' (connector 'kafka') never ends"),
        ("old,live", "old,live,third", "must be two names"),
        ("'kafka'", "'kafak'", "unknown connector 'kafak'"),
        ("'json'", "'debezium-json'", "updates or deletes rows"),
        ("'none'", "'a;b'", "option 'live.topic' must be a single topic"),
        ("part,off", "part,ts", "no such physical or metadata column"),
        ("off BIGINT", "off INT", "its type does not fit"),
        ("n BIGINT", "n BIGINT METADATA FROM 'offset' VIRTUAL", "the watermark needs it"),
        ("n BIGINT", "n BIGINT METADATA FROM 'ofset'", "did you mean 'offset'?"),
    ] {
        assert_fails(plan(&sql(&[BY_OFFSETS]).replace(valid, invalid)), expected);
    }

    let unused = |option| plan(&sql(&[BY_OFFSETS, option]).replace(WINDOWS, "SELECT 1;"));
    unused("'live.scan.reader' = 'auto'").unwrap();
    assert_fails(unused("'live.scan.raeder' = 'auto'"), "did you mean 'live.scan.reader'?");
}

#[test]
fn nested_logins_are_neither_shown_nor_part_of_the_definition() {
    let login = "'live.properties.security.protocol' = 'SASL_PLAINTEXT', 'live.properties.sasl.mechanism' = 'PLAIN',
        'live.properties.sasl.username' = 'me', 'live.properties.sasl.password' = 'hunter2'";
    let with = |option| plan(&sql(&[BY_OFFSETS, option])).unwrap();
    assert!(!format!("{:?}", with(login).graph).contains("hunter2"));
    assert_eq!(with(login).definition(), with("'switch.on-gap' = 'ignore'").definition());
    assert_ne!(with(login).definition(), with("'live.properties.isolation.level' = 'read_uncommitted'").definition());
    let secret = hybrid(&sql(&[BY_OFFSETS]).replace("'parquet'", "SECRET 's'")).secret("s", "hunter2");
    assert_fails(finished(secret), "option 'old.format' cannot be a SECRET");
}

//! Planning, without a broker.

use tiderace_engine::plan::{ExplainFormat, Planner};

use crate::connect::{Connectors, Secrets};

#[test]
fn tables_as_flink_documents_them_are_planned_or_refused_with_the_reason() {
    let cases = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/statements.txt")).unwrap();
    let options = Planner::new().secrets(Secrets::named(["unknown".to_owned()]));

    let mut wrong = Vec::new();
    for case in cases.lines().filter(|line| !line.starts_with('#')) {
        let [expected, side, columns, with] = case.split('|').map(str::trim).collect::<Vec<_>>()[..] else { panic!("{case}") };
        let with = with.replace("KAFKA", "'connector' = 'kafka', 'topic' = 't'").replace("JSON", "'format' = 'json'");
        let with = with.replace("UPSERT", "'connector' = 'upsert-kafka', 'topic' = 't', 'key.format' = 'json'");
        let with = with.replace("LOGIN", "'properties.security.protocol' = 'SASL_SSL', 'properties.sasl.mechanism' =");
        let statement = if side == "read" { "SELECT * FROM t" } else { "INSERT INTO t (id, s) VALUES (1, 'a')" };
        let sql = format!(
            "CREATE TABLE t (id BIGINT, s STRING {columns}) WITH ('properties.bootstrap.servers' = 'kafka.invalid:9092', {with}); {statement};"
        );
        let planned = options.clone().connectors(super::connectors()).plan(&sql);

        let told = planned.map_or_else(|errors| errors.to_string(), |_| "fine".to_owned());
        let (code, reason) = expected.split_once(' ').unwrap_or((expected, ""));
        if !told.starts_with(code) || !told.contains(reason) || told.lines().count() > 1 {
            wrong.push(format!("{case}\n    {told}"));
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn addresses_and_passwords_are_no_part_of_a_job() {
    let of = |options: &str, x: &str| {
        let sql = format!("CREATE TABLE t (n INT) WITH (connector = 'kafka', {options}); SHOW TABLES");
        let planner = Planner::new().connectors(crate::register(Connectors::default())).secrets(Secrets::named(["p".to_owned()]));
        planner.variable("x", x).plan(&sql).unwrap().definition().to_owned()
    };

    let moved = "'properties.bootstrap.servers' = '${x}', 'topic' = 'a'";
    assert_eq!(of(moved, "here"), of(&format!("{moved}, 'properties.sasl.password' = SECRET 'p'"), "there"));
    assert_ne!(of(moved, "here"), of(&format!("{moved}, 'properties.isolation.level' = 'read_uncommitted'"), "here"));

    let renamed = moved.replace("'a'", "'${x}'");
    assert_ne!(of(&renamed, "here"), of(&renamed, "there"));
}

#[test]
fn explain_tells_the_guarantee_and_that_bare_avro_does_not_evolve() {
    let explained = |options: &str| {
        let sql = format!(
            "CREATE TABLE t (n INT) WITH ('connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'kafka.invalid:9092', {options});
             INSERT INTO t SELECT * FROM t;"
        );
        Planner::new().connectors(super::connectors()).plan(&sql).unwrap().explain(ExplainFormat::Text)
    };
    assert_eq!(explained("'format' = 'avro'").matches("can't evolve").count(), 2);

    let json = explained("'format' = 'json', 'sink.delivery-guarantee' = 'none'");
    assert!(json.contains("at least once") && !json.contains("evolve"), "{json}");
}

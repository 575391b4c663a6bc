//! The edit rules of a connector that declares none: earlier releases knew options by their names. Never add to these.

use std::collections::BTreeMap;

use crate::connect::{EditRules, OptionEffect};

const PATHS: &[&str] = &["path", "table-path"];
const NAMES: &[&str] = &[
    "database-name",
    "schema-name",
    "table-name",
    "name",
    "warehouse",
    "catalog-database",
    "catalog-table",
    "database",
    "collection",
];
/// The first applies only to a connector named `kafka`.
const EFFECTS: &[(OptionEffect, &[&str])] = &[
    (OptionEffect::None, &["scan.startup.*"]),
    (OptionEffect::None, &["slot.name", "debezium.publication.name", "max-emit-speed", "scan.fetch-size"]),
    (
        OptionEffect::Values,
        &[
            "partition.default-name",
            "rows-per-second",
            "fields.*.min",
            "fields.*.max",
            "fields.*.max-past",
            "fields.*.length",
            "fields.*.var-len",
            "fields.*.null-rate",
        ],
    ),
    (OptionEffect::Location, &["topic", "topic-pattern"]),
    (OptionEffect::Location, NAMES),
    (OptionEffect::Path, PATHS),
];

pub(crate) fn undeclared_rules(connector: &str) -> EditRules {
    let effects = if connector == "kafka" { EFFECTS } else { &EFFECTS[1..] };
    EditRules { effects, column_prefix: Some("fields."), keeps_position: keeps_offsets }
}

fn keeps_offsets(options: [&BTreeMap<String, String>; 2], retracts: bool) -> Option<&'static str> {
    let values = |key: &str| options.map(|options| options.get(key));
    let is_kafka = values("connector")[1].is_some_and(|name| name.ends_with("kafka"));
    let is_only_change = NAMES.iter().chain(PATHS).all(|key| options[0].get(*key) == options[1].get(*key));
    let is_unbounded = values("scan.bounded.mode").iter().flatten().all(|mode| mode.eq_ignore_ascii_case("unbounded"));

    let may_overlap = match values("topic") {
        [Some(old), Some(new)] => old.split(';').any(|old| new.split(';').any(|new| new.trim() == old.trim())),
        // Changes from topics that replace the old ones would not match the rows that were read.
        _ => !retracts,
    };

    let reason =
        "its topics have changed: those that it has read before keep their offsets, and others are read from their start";
    (is_kafka && is_only_change && is_unbounded && may_overlap).then_some(reason)
}

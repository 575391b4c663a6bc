//! Options common to all connectors, and the full option list of a table, used for both documentation and validation.

use crate::connect::composite::{nested_sources, unknown_nested_options};
use crate::connect::lookup::LOOKUP_OPTIONS;
use crate::connect::{Connector, ConnectorSpec, OptionSpec, OptionType, Options};
use crate::error::{Code, Diagnostic};
use crate::format::records::FORMAT_KEYS;
use crate::format::{self, FormatSpec};
use tiderace_base::closest::closest;

/// What to do with rows that can't be used.
pub const ON_ERROR: &str = "on_error";
/// Whether each change of the table comes once, and each delete after its insert.
pub const CHANGELOG_COMPLETE: &str = "scan.changelog.complete";
/// Whether the job keeps only those rows of a changelog that pass its filters.
#[doc(hidden)]
pub const CHANGELOG_FILTER: &str = "scan.changelog.filter";
/// How long a silent split holds the watermark back.
pub const IDLE_TIMEOUT: &str = "scan.watermark.idle-timeout";
/// The tables that wait for each other.
pub const ALIGNMENT_GROUP: &str = "scan.watermark.alignment.group";
/// How far a split may run ahead of the slowest of its group.
pub const ALIGNMENT_DRIFT: &str = "scan.watermark.alignment.max-drift";

/// The options of every table, besides those of its connector and format.
pub const TABLE_OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("connector", OptionType::Text).required().doc("The connector that reads or writes the table."),
    OptionSpec::new(ON_ERROR, OptionType::Text)
        .doc("How to handle bad rows of this table: `fail`, `skip`, `skip_unreadable` or `dead_letter(table)`. Default: the job's setting."),
    OptionSpec::new(CHANGELOG_COMPLETE, OptionType::Bool).default("false").doc(
        "Whether each change of a changelog comes once, and each delete has the whole row of an earlier insert. The job then keeps no rows to check that.",
    ),
    OptionSpec::new(CHANGELOG_FILTER, OptionType::Bool).default("false").doc(
        "Whether a new job keeps only those rows of a changelog that pass its filters. An edit then cannot change these filters.",
    ),
];

/// The option of a table whose connector takes a format.
pub const FORMAT_OPTION: OptionSpec =
    OptionSpec::new("format", OptionType::Text).required().doc("The data format. Each format has additional options.");

/// The options of every table that has a WATERMARK.
pub const WATERMARK_OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(IDLE_TIMEOUT, OptionType::Duration)
        .doc("How long a split may be idle before it stops holding back the watermark. Default: no timeout."),
    OptionSpec::new(ALIGNMENT_DRIFT, OptionType::Duration)
        .doc("How far a split may run ahead of the slowest one in its group before it is paused."),
    OptionSpec::new(ALIGNMENT_GROUP, OptionType::Text)
        .default("default")
        .doc("Tables in the same group wait for each other. Requires `scan.watermark.alignment.max-drift`."),
];

/// All options that a table with this connector and format may have, in the order in which they are listed.
pub fn all_options(connector: &ConnectorSpec, format: Option<&FormatSpec>) -> impl Iterator<Item = OptionSpec> {
    let takes_format = connector.takes_format;
    let of_format = format.filter(|_| takes_format).map_or(&[] as &[_], |format| format.options);
    let common = if format.is_some_and(|_| takes_format) { format::COMMON_OPTIONS } else { &[] };
    let of_time = if connector.source.is_some() { WATERMARK_OPTIONS } else { &[] };

    TABLE_OPTIONS
        .iter()
        .chain(connector.options)
        .chain(takes_format.then_some(&FORMAT_OPTION))
        .chain(of_format)
        .chain(common)
        .chain(of_time)
        .chain(if connector.source.is_some() { LOOKUP_OPTIONS } else { &[] })
        .copied()
}

/// The options that this table may have. An unknown connector or format contributes none.
#[must_use]
pub fn options_of(options: &Options) -> Vec<OptionSpec> {
    let get = |key: &str| options.iter().find(|(k, _)| *k == key).map(|(_, value)| value.into_owned());
    match get("connector").and_then(|name| options.connectors().connector(&name)).map(Connector::spec) {
        Some(spec) => all_options(spec, get("format").and_then(|name| format::format(&name))).collect(),
        None => TABLE_OPTIONS.to_vec(),
    }
}

/// The options of the formats of records that a table names, each with its prefix.
fn of_record_formats(options: &Options) -> Vec<(&'static str, &'static OptionSpec)> {
    let get = |key: &str| options.iter().find(|(k, _)| *k == key).map(|(_, value)| value.into_owned());
    let all = options.connectors();
    if !get("connector").and_then(|name| all.connector(&name)).is_some_and(Connector::takes_records) {
        return Vec::new();
    }
    let named = FORMAT_KEYS.into_iter().filter_map(|(key, prefix)| Some((prefix, all.format(&get(key)?)?)));
    named.flat_map(|(prefix, of)| of.spec.options.iter().chain(format::COMMON_OPTIONS).map(move |spec| (prefix, spec))).collect()
}

pub(super) fn is_of_record_format(options: &Options, key: &str) -> bool {
    of_record_formats(options).iter().any(|(prefix, spec)| key.strip_prefix(prefix).is_some_and(|key| spec.covers(key)))
}

/// An error for each key that no table with this connector and format can have. [`Options::finish`] checks that the other keys
/// are read.
#[must_use]
pub fn unknown_options(options: &Options) -> Vec<Diagnostic> {
    let known = options_of(options);
    let unknown = |key: &str| !known.iter().any(|spec| spec.covers(key)) && !is_of_record_format(options, key);
    let nested = nested_sources(options);
    let own = options.iter().map(|(key, _)| key).filter(|key| !nested.iter().any(|(prefix, _)| key.starts_with(prefix)));
    own.filter(|key| unknown(key))
        .map(|key| unknown_option(options, key, &known))
        .chain(unknown_nested_options(options))
        .collect()
}

/// The error about a key that is none of `known`.
pub(super) fn unknown_option(options: &Options, key: &str, known: &[OptionSpec]) -> Diagnostic {
    let error = Diagnostic::new(Code::UnknownOption, format!("unknown option '{key}'")).at(options.span(key));
    let of_formats = of_record_formats(options).into_iter().map(|(prefix, spec)| format!("{prefix}{}", spec.key));
    let candidates: Vec<String> = known.iter().map(|spec| spec.with_name_of(key)).chain(of_formats).collect();
    let is_free = |candidate: &&str| options.iter().all(|(other, _)| other != *candidate);
    match closest(key, candidates.iter().map(String::as_str).filter(is_free)) {
        Some(near) => error.hint(format!("did you mean '{near}'?")),
        None => {
            let keys: Vec<_> = known.iter().map(|spec| spec.key).collect();
            error.hint(format!("valid options: {}", keys.join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};

    use super::*;
    use crate::connect::{TableSpec, connectors};
    use crate::format::formats;

    fn schema(connector: &str, format: Option<&FormatSpec>) -> SchemaRef {
        let field = |name: &str, kind| Field::new(name, kind, true);
        let text = || field("s", DataType::Utf8View);
        Arc::new(Schema::new(match (connector, format.map(|f| f.name)) {
            ("nexmark", _) => vec![field("event_type", DataType::Int32)],
            (_, Some("raw")) => vec![text()],
            _ => vec![field("n", DataType::Int64), text(), field("ts", DataType::Timestamp(TimeUnit::Microsecond, None))],
        }))
    }

    /// The keys read while planning a source and a sink.
    fn keys_read(connector: &ConnectorSpec, format: Option<&FormatSpec>, more: &[(&str, &str)]) -> BTreeSet<String> {
        let schema = schema(connector.name, format);
        let mut read = BTreeSet::new();
        let mut given = vec![("connector", connector.name), ("path", "nowhere")];
        given.extend(format.map(|format| ("format", format.name)));
        given.extend(more);

        for is_source in [true, false] {
            let options = Options::new(given.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned(), None)));
            let table = TableSpec {
                name: "t",
                schema: schema.clone(),
                physical: schema.clone(),
                metadata: vec![],
                primary_key: vec![],
                partitioned_by: vec![],
                options: &options,
            };

            let error = match (is_source, connector.source, connector.sink) {
                (true, Some(plan), _) => plan(&table).err(),
                (false, _, Some(plan)) => plan(&table).err(),
                _ => None,
            };

            // Nothing is registered in memory under any name.
            assert!(error.is_none() || connector.name == "memory", "{}: {error:?}", connector.name);
            read.extend(options.keys_read());
        }

        read
    }

    #[test]
    fn every_listed_option_is_read_and_every_option_that_is_read_is_listed() {
        for connector in connectors() {
            let with: Vec<Option<&FormatSpec>> =
                if connector.takes_format { formats().iter().map(Some).collect() } else { vec![None] };
            for format in with {
                let mut read = keys_read(connector, format, &[]);
                if connector.name == "datagen" {
                    let sequence = [("fields.n.kind", "sequence"), ("fields.n.start", "1"), ("fields.n.end", "9")];
                    read.extend(keys_read(connector, format, &sequence));
                }

                let of_all: Vec<&str> =
                    TABLE_OPTIONS.iter().chain(WATERMARK_OPTIONS).chain(LOOKUP_OPTIONS).map(|option| option.key).collect();
                let listed: Vec<OptionSpec> = all_options(connector, format).collect();
                let what = format!("{} {}", connector.name, format.map_or("", |f| f.name));
                for option in listed.iter().filter(|option| !of_all.contains(&option.key)) {
                    assert!(read.iter().any(|key| option.covers(key)), "{what}: nobody reads '{}'", option.key);
                }

                for key in &read {
                    assert!(listed.iter().any(|option| option.covers(key)), "{what}: '{key}' is in no list");
                }
            }
        }
    }

    #[test]
    fn an_unknown_key_names_the_nearest() {
        let options = Options::new([
            ("connector".to_owned(), "datagen".to_owned(), None),
            ("fields.a.mni".to_owned(), "1".to_owned(), None),
            ("fields.a.max".to_owned(), "1".to_owned(), None),
        ]);
        let [unknown] = unknown_options(&options).try_into().unwrap();
        assert_eq!((unknown.code, unknown.hint.as_deref()), (Code::UnknownOption, Some("did you mean 'fields.a.min'?")));
    }
}

//! Options that may change under a checkpoint, although a release has hashed them into the definitions of jobs. It knew them by
//! name, whatever the connector. A new option is declared with `Connector::of_running` instead.

use crate::connect::OptionType::{Bool, Bytes, Choice, Duration, Integer, Text};
use crate::connect::table_options::{ALIGNMENT_DRIFT, ALIGNMENT_GROUP, IDLE_TIMEOUT, ON_ERROR};
use crate::table::roles::Role::{self, Adjustable, AdjustableValue};

/// Options that decide which lines of a file are records, such as `csv.header`, are not adjustable: a position counts records.
pub(crate) const HASHED_OPTIONS: &[(&str, Role)] = &[
    (ON_ERROR, Adjustable(Choice(&["fail", "skip"]))),
    (IDLE_TIMEOUT, Adjustable(Duration)),
    (ALIGNMENT_DRIFT, Adjustable(Duration)),
    (ALIGNMENT_GROUP, Adjustable(Text)),
    ("source.monitor-interval", AdjustableValue(Duration)),
    ("sink.rolling-policy.file-size", Adjustable(Bytes)),
    ("sink.rolling-policy.*-interval", Adjustable(Duration)),
    ("sink.open-partitions-max", Adjustable(Integer)),
    ("debezium.publication.autocreate.mode", Adjustable(Text)),
    ("max-record-size", Adjustable(Bytes)),
    ("encoding", Adjustable(Text)),
    ("raw.charset", Adjustable(Text)),
    ("csv.field-delimiter", Adjustable(Choice(&[",", ";", "|", "\\t"]))),
    ("csv.null-literal", Adjustable(Text)),
    ("csv.allow-trailing-comma", Adjustable(Bool)),
    ("csv.fail-on-missing-columns", Adjustable(Bool)),
    ("csv.ignore-trailing-unmappable", Adjustable(Bool)),
    ("*json.fail-on-missing-field", Adjustable(Bool)),
    ("*json.fail-on-unknown-field", Adjustable(Bool)),
    ("*json.timestamp-format.standard", Adjustable(Choice(&["SQL", "ISO-8601"]))),
    ("*.subject", Adjustable(Text)),
];

//! Decides which of the two sources delivers a row.

use std::collections::BTreeMap;

use arrow::array::{Array, AsArray, BooleanArray, Int32Array, Int64Array, RecordBatch};
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::{DataType, FieldRef};
use arrow::json::LineDelimitedWriter;
use serde::{Deserialize, Serialize};
use tiderace_connect::format::scalar::parse_timestamp;

use crate::connect::composite::{Declaration, SwitchPoint, TimeExprs};
use crate::connect::row_times::event_times;
use crate::connect::{Options, Rejected};
use crate::error::{Code, Diagnostic, Result};
use crate::options::{GAP_POLICIES, OFFSET_COLUMNS, ON_GAP, TIMESTAMP, pair};
use crate::overlap::{Coverage, incomplete};

/// The live source's metadata keys for the offset columns.
pub const OFFSET_METADATA: [&str; 2] = ["partition", "offset"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    History,
    Live,
}

/// Where the history ends. Found once, and then kept in every core's position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Boundary {
    pub point: SwitchPoint,
    /// The watermark that the history may reach without making live rows late, µs.
    pub watermark_us: i64,
    /// The watermark that each partition has reached at [`SwitchPoint::Offsets`], µs.
    pub partitions_us: BTreeMap<i32, i64>,
    /// The history's greatest event time before [`SwitchPoint::Time`], µs.
    pub latest_us: Option<i64>,
    /// For [`SwitchPoint::Time`]. Checkpoints of earlier versions lack it.
    pub coverage: Option<Coverage>,
}

#[derive(Clone, Debug)]
pub enum Rule {
    /// The columns of the partition and of the offset.
    Offsets([FieldRef; 2]),
    /// µs since 1970.
    Time(i64),
}

#[derive(Clone, Debug)]
pub struct Switch {
    pub rule: Rule,
    /// Always set for [`Rule::Time`].
    pub time: Option<TimeExprs>,
    pub ignores_gaps: bool,
    /// In a replay, the offset at which each partition ends. The history may have grown beyond that.
    pub ends: Option<BTreeMap<i32, i64>>,
}

impl Switch {
    pub fn read(options: &Options, declaration: &Declaration) -> Result<Self> {
        let columns = options.parsed(OFFSET_COLUMNS, "the columns of the partition and the offset, such as 'part,off'", pair)?;
        let rule = match (columns, timestamp(options, declaration)?) {
            (Some(_), Some(_)) => return Err(options.invalid(TIMESTAMP, format!("cannot be combined with '{OFFSET_COLUMNS}'"))),
            (Some([partition, offset]), None) => Rule::Offsets([
                offset_column(options, declaration, &partition, OFFSET_METADATA[0])?,
                offset_column(options, declaration, &offset, OFFSET_METADATA[1])?,
            ]),
            (None, Some(us)) => Rule::Time(us),
            (None, None) => {
                return Err(Diagnostic::new(
                    Code::MissingOption,
                    format!("option '{OFFSET_COLUMNS}' or '{TIMESTAMP}' is missing"),
                )
                .hint(
                    "name the history's columns of the partition and the offset, or an event time up to which it is complete",
                ));
            }
        };
        let ignores_gaps = options.choice(ON_GAP, GAP_POLICIES)? == Some("ignore");
        Ok(Self { rule, time: declaration.time.clone(), ignores_gaps, ends: None })
    }

    pub fn offset_columns(&self) -> &[FieldRef] {
        match &self.rule {
            Rule::Offsets(columns) => columns,
            Rule::Time(_) => &[],
        }
    }

    /// The rows that `side` delivers, and the indexes of those that belong to neither side.
    pub fn select(&self, rows: &RecordBatch, side: Side, boundary: &Boundary) -> Result<(RecordBatch, Vec<usize>)> {
        let is_own: BooleanArray = match (&boundary.point, &self.rule, &self.time) {
            (SwitchPoint::Offsets(_), ..) if side == Side::Live => return Ok((rows.clone(), Vec::new())),
            // A file may have grown since it was indexed.
            (SwitchPoint::Offsets(next), Rule::Offsets(columns), _) => {
                let is_before = |(partition, offset)| next.get(&partition).is_some_and(|next| offset < *next);
                Offsets::of(rows, columns)?.iter().map(|row| row.map(is_before)).collect()
            }
            (SwitchPoint::Time(switch_us), _, Some(exprs)) => {
                let times = event_times(exprs, rows)?;
                let is_missing = |us: i64| us < *switch_us && Some(us) > boundary.latest_us;
                if side == Side::Live && !self.ignores_gaps && times.iter().flatten().any(is_missing) {
                    return Err(ends_early());
                }
                BooleanArray::from_unary(&times, |us| (us < *switch_us) == (side == Side::History))
            }
            _ => return Err(Diagnostic::new(Code::CheckpointMismatch, "the checkpoint has another kind of switch")),
        };

        let unplaced = is_own.nulls().map(|nulls| (!nulls.inner()).set_indices().collect()).unwrap_or_default();
        Ok((filter_record_batch(rows, &is_own).map_err(Diagnostic::internal)?, unplaced))
    }

    /// The bad record for a row that belongs to neither side.
    pub fn reject(&self, row: &RecordBatch, origin: &str) -> Rejected {
        let (code, message) = match &self.rule {
            Rule::Offsets([partition, offset]) => {
                let partition = partition.name();
                let offset = offset.name();
                (
                    Code::MissingField,
                    format!("`{partition}` or `{offset}` is NULL or negative, but '{OFFSET_COLUMNS}' needs both"),
                )
            }
            Rule::Time(_) => (Code::NullEventTime, format!("the event time is NULL or invalid, but '{TIMESTAMP}' needs it")),
        };
        let mut writer = LineDelimitedWriter::new(Vec::new());

        // The text is only an aid, and JSON lacks some types.
        let json = writer.write(row).map(|()| writer.into_inner()).unwrap_or_default();
        let json = String::from_utf8_lossy(&json);
        let raw = json[..json.floor_char_boundary(Rejected::RAW_BYTES_MAX)].trim_end().to_owned();
        Rejected { code, message, origin: origin.to_owned(), position: None, raw }
    }
}

/// The offset columns of a batch.
pub struct Offsets(Int32Array, Int64Array);

impl Offsets {
    pub fn of(rows: &RecordBatch, [partition, offset]: &[FieldRef; 2]) -> Result<Self> {
        let column = |field: &FieldRef, kind| {
            rows.schema().index_of(field.name()).and_then(|at| cast(rows.column(at), &kind)).map_err(Diagnostic::internal)
        };
        Ok(Self(
            column(partition, DataType::Int32)?.as_primitive().clone(),
            column(offset, DataType::Int64)?.as_primitive().clone(),
        ))
    }

    /// A row's partition, if it is valid.
    pub fn partition(&self, row: usize) -> Option<i32> {
        self.0.is_valid(row).then(|| self.0.value(row)).filter(|partition| *partition >= 0)
    }

    /// Each row's partition and offset, if they are valid.
    pub fn iter(&self) -> impl Iterator<Item = Option<(i32, i64)>> {
        let is_valid = |(partition, offset): &(i32, i64)| *partition >= 0 && (0..i64::MAX).contains(offset);
        self.0.iter().zip(&self.1).map(move |(partition, offset)| partition.zip(offset).filter(is_valid))
    }
}

fn offset_column(options: &Options, declaration: &Declaration, name: &str, key: &str) -> Result<FieldRef> {
    let invalid = |reason: &str| options.invalid(OFFSET_COLUMNS, format!("names `{name}` as the {key}, but {reason}"));
    let Some(column) = declaration.columns.iter().find(|column| column.field.name() == name) else {
        return Err(invalid("the table has no such physical or metadata column"));
    };

    match (column.metadata.as_deref(), column.field.data_type(), key) {
        (Some(other), ..) if other != key => Err(invalid(&format!("it is the metadata '{other}'"))),
        (_, DataType::Int64, _) | (_, DataType::Int32, "partition") => Ok(column.field.clone()),
        _ => Err(invalid("its type does not fit").hint("name the partition (INT or BIGINT) first, then the offset (BIGINT)")),
    }
}

fn timestamp(options: &Options, declaration: &Declaration) -> Result<Option<i64>> {
    if options.text(TIMESTAMP).is_none() {
        return Ok(None);
    }
    let Some(exprs) = &declaration.time else {
        return Err(options.invalid(TIMESTAMP, "requires a WATERMARK that is computed from the row alone"));
    };

    let has_zone = matches!(exprs.time.data_type(&exprs.inputs), Ok(DataType::Timestamp(_, Some(_))));
    let expected = if has_zone {
        "a time with a zone like the event time, such as '2026-01-31 00:00:00Z'"
    } else {
        "a time without a zone like the event time, such as '2026-01-31 00:00:00'"
    };
    options.parsed(TIMESTAMP, expected, |text| parse_timestamp(text, has_zone, None).ok())
}

fn ends_early() -> Diagnostic {
    incomplete(format!("the history is incomplete: the topic has rows between the history's last one and '{TIMESTAMP}'"))
}

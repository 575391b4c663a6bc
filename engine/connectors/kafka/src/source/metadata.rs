//! Metadata columns: a record's fields other than its key and value.

use std::sync::Arc;

use arrow::array::{
    ArrayBuilder, ArrayRef, BinaryBuilder, Int32Array, Int64Array, ListArray, MapArray, StringBuilder, StringViewArray,
    StructArray, TimestampMicrosecondArray,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, TimeUnit};
use arrow::error::ArrowError;

use super::fetched::{FetchedRecord, Wanted};
use super::offset::PartitionOffset;
use crate::error::Result;
use crate::frame;
use crate::layout::{header_entry, wrong_metadata};

#[derive(Clone)]
pub enum Metadata {
    Topic,
    Partition,
    Offset,
    LeaderEpoch,
    Timestamp,
    TimestampType,
    /// Holds the type of one header.
    Headers(FieldRef),
}

impl Metadata {
    /// Adds the column's requirements to `wanted`.
    pub fn new(key: &str, field: &FieldRef, wanted: &mut Wanted) -> Result<Self> {
        use DataType::{Int32, Int64, List, Map, Timestamp, Utf8, Utf8View};

        let metadata = match (key, field.data_type(), header_entry(field.data_type())) {
            ("topic", Utf8 | Utf8View, _) => Self::Topic,
            ("partition", Int32 | Int64 | Utf8 | Utf8View, _) => Self::Partition,
            ("offset", Int64 | Utf8 | Utf8View, _) => Self::Offset,
            ("leader-epoch", Int32 | Int64, _) => Self::LeaderEpoch,
            ("timestamp", Timestamp(TimeUnit::Microsecond, _), _) => Self::Timestamp,
            ("timestamp-type", Utf8 | Utf8View, _) => Self::TimestampType,
            ("headers", Map(..), Some(entry)) | ("header-list", List(_), Some(entry)) => Self::Headers(entry.clone()),
            _ => return Err(wrong_metadata(field, key)),
        };
        wanted.headers |= matches!(metadata, Self::Headers(_));
        Ok(metadata)
    }

    pub fn column<'a>(
        &self,
        field: &FieldRef,
        rows: impl Iterator<Item = (&'a PartitionOffset, FetchedRecord<'a>)>,
    ) -> Result<ArrayRef, ArrowError> {
        let kind = field.data_type();

        // A NOT NULL column keeps Kafka's −1 for a missing value.
        let known = |number: i64| (number != -1 || !field.is_nullable()).then_some(number);
        match self {
            Self::Topic => cast(&StringViewArray::from_iter_values(rows.map(|(position, _)| position.topic.as_str())), kind),
            Self::Partition => cast(&Int32Array::from_iter_values(rows.map(|(position, _)| position.partition)), kind),
            Self::Offset => cast(&Int64Array::from_iter_values(rows.map(|(_, record)| record.head.offset)), kind),
            Self::LeaderEpoch => {
                cast(&rows.map(|(_, record)| known(record.head.leader_epoch.into())).collect::<Int64Array>(), kind)
            }
            Self::Timestamp => {
                let times = rows.map(|(_, record)| known(record.head.time_ms).map(|ms| ms.saturating_mul(1000)));
                Ok(Arc::new(times.collect::<TimestampMicrosecondArray>().with_data_type(kind.clone())))
            }
            Self::TimestampType => {
                let names = rows.map(|(_, record)| match (record.head.time_ms, record.head.is_append_time) {
                    (-1, _) => "NoTimestampType",
                    (_, false) => "CreateTime",
                    (_, true) => "LogAppendTime",
                });
                cast(&StringViewArray::from_iter_values(names), kind)
            }
            Self::Headers(entry) => headers(kind, entry, rows.map(|(_, record)| record.headers)),
        }
    }
}

fn headers<'a>(kind: &DataType, entry: &FieldRef, rows: impl Iterator<Item = &'a [u8]>) -> Result<ArrayRef, ArrowError> {
    let DataType::Struct(fields) = entry.data_type() else {
        return Err(ArrowError::CastError(format!("cannot store headers as {kind}")));
    };

    let mut names = StringBuilder::new();
    let mut values = BinaryBuilder::new();
    let mut offsets = vec![0];
    let mut own = Vec::new();

    for row in rows {
        own.extend(frame::headers(row));
        if matches!(kind, DataType::Map(..)) {
            // For a duplicate name, the last value wins.
            own.reverse();
            own.sort_by(|one, other| one.0.cmp(&other.0));
            own.dedup_by(|one, other| one.0 == other.0);
        }

        for (name, value) in own.drain(..) {
            names.append_value(name);
            values.append_option(value);
        }
        offsets.push(names.len() as i32);
    }

    // Cast through Utf8, which turns invalid UTF-8 into NULL.
    let values = cast(&values.finish(), if fields[1].data_type().is_string() { &DataType::Utf8 } else { &DataType::Binary })?;
    let columns = vec![cast(&names.finish(), fields[0].data_type())?, cast(&values, fields[1].data_type())?];
    let entries = StructArray::try_new(fields.clone(), columns, None)?;
    let offsets = OffsetBuffer::new(offsets.into());

    Ok(match kind {
        DataType::Map(_, is_sorted) => Arc::new(MapArray::try_new(entry.clone(), offsets, entries, None, *is_sorted)?),
        _ => Arc::new(ListArray::try_new(entry.clone(), offsets, Arc::new(entries), None)?),
    })
}

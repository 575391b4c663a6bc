//! Skips manifests by the ranges of their partition values.

use std::sync::Arc;

use iceberg::spec::{FieldSummary, PartitionField, PrimitiveType, Transform};
use tiderace_base::error::Result;
use tiderace_lake::table::{ColumnStats, DataFile, FileRef, Value};

use super::files::with_deletes;
use crate::metadata::{Metadata, transform, value};
use crate::state::State;

/// The data files whose partitions may match.
pub(crate) fn files(state: &State, may_match: &dyn Fn(&DataFile) -> bool) -> Result<Vec<FileRef>> {
    let metadata = &*state.metadata;
    let fields = |spec| metadata.table.partition_spec_by_id(spec).into_iter().flat_map(|spec| spec.fields());
    let mut manifests = state.list(state.record.as_ref())?.to_vec();
    manifests.retain(|manifest| {
        let summaries = fields(manifest.file.partition_spec_id).zip(manifest.file.partitions.iter().flatten());
        may_match(&stand_in(summaries.filter_map(|(field, summary)| of_summary(metadata, field, summary))))
    });

    // A file that fails the same test may have deletes in a skipped manifest.
    let mut live = state.live(&manifests)?;
    live.retain(|listed| {
        let values = fields(listed.entry.partition.spec).zip(&listed.entry.partition.values);
        may_match(&stand_in(values.filter_map(|(field, value)| {
            of_source(metadata, field, [value.clone(), value.clone()], Some(value.is_none().into()))
        })))
    });

    with_deletes(metadata, &live)
}

/// A file of one row, of which only this is known.
fn stand_in(stats: impl Iterator<Item = ColumnStats>) -> DataFile {
    DataFile {
        location: Default::default(),
        bytes: Default::default(),
        rows: Some(1),
        partition: Default::default(),
        stats: stats.collect(),
        deletes: Default::default(),
        equality_deletes: Default::default(),
        entry: Arc::new(()),
    }
}

fn of_summary(metadata: &Metadata, field: &PartitionField, summary: &FieldSummary) -> Option<ColumnStats> {
    let kind = field.transform.result_type(&metadata.field(field.source_id)?.field_type).ok()?;
    let bounds =
        [&summary.lower_bound, &summary.upper_bound].map(|bytes| value::from_bytes(bytes.as_ref()?, kind.as_primitive_type()?));
    of_source(metadata, field, bounds, (!summary.contains_null).then_some(0))
}

/// What a range of partition values says about their column.
fn of_source(metadata: &Metadata, field: &PartitionField, bounds: [Option<Value>; 2], nulls: Option<u64>) -> Option<ColumnStats> {
    let column = metadata.field(field.source_id)?;
    let [min, max] = match (field.transform, bounds) {
        (Transform::Identity, bounds) => bounds,
        (Transform::Bucket(_) | Transform::Truncate(_) | Transform::Void | Transform::Unknown, _) => return None,
        (period, [Some(Value::Int(first)), Some(Value::Int(last))]) => {
            let unit_us = match column.field_type.as_primitive_type()? {
                PrimitiveType::Date => transform::DAY_US,
                PrimitiveType::Timestamp | PrimitiveType::Timestamptz => 1,
                _ => return None,
            };
            // Old Java writers put times before 1970 into the next period.
            let start_us = transform::start_us(period, first.saturating_sub((first <= 0).into()));
            let end_us = transform::start_us(period, last.saturating_add(1));
            [start_us.map(|us| Value::Int(us / unit_us)), end_us.map(|us| Value::Int(us / unit_us - 1))]
        }
        _ => [None, None],
    };
    Some(ColumnStats { field_id: Some(column.id), nulls, min, max, ..ColumnStats::default() })
}

//! Hidden columns with a row's position in its file or partition. They order the rows of a pattern that have the same time.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};

use super::changelog::has_changelog_format;
use super::copies;
use crate::bind::pattern::PatternMatch;
use crate::catalog::TableDef;
use crate::connect::ConnectorSpec;
use crate::error::Result;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::properties::Stream;
use crate::stream::row_identity::through_steps;

const SPLIT: &str = "__split";
const POSITION: &str = "__position";

/// The table that a pattern reads through nothing but projections and filters.
pub(crate) fn table_of(pattern: &PatternMatch) -> Option<&str> {
    copies::table_of(&pattern.input)
}

/// The columns that a table's source must add, with their metadata keys. Empty if no pattern needs them, or the connector has none.
pub(super) fn columns(builder: &Builder<'_>, def: &TableDef, spec: &ConnectorSpec) -> Vec<(FieldRef, &'static str)> {
    let columns = match spec.name {
        "filesystem" => [(SPLIT, DataType::Utf8View, "file.path"), (POSITION, DataType::Int64, "file.line")],
        "kafka" => [(SPLIT, DataType::Int32, "partition"), (POSITION, DataType::Int64, "offset")],
        _ => return Vec::new(),
    };

    let is_needed = builder.changelogs.readers.matched.contains(&def.name) && !has_changelog_format(def);
    if !is_needed || !builder.uses(PlanRule::TiesByPosition) {
        return Vec::new();
    }

    columns.into_iter().map(|(name, kind, key)| (Arc::new(Field::new(name, kind, true)), key)).collect()
}

/// Appends the position to the input of `pattern`, and returns its columns. There are none if the source doesn't provide it.
pub(crate) fn carry(builder: &Builder<'_>, pattern: &PatternMatch, input: Stream) -> Result<(Stream, Vec<usize>)> {
    let schema = &builder.plan[input.node].schema;
    let columns: Option<Vec<usize>> = [SPLIT, POSITION].into_iter().map(|name| schema.index_of(name).ok()).collect();
    match columns.filter(|_| table_of(pattern).is_some()) {
        Some(columns) => through_steps(builder, input, columns).map_err(|e| builder.refuse(&e)),
        None => Ok((input, Vec::new())),
    }
}

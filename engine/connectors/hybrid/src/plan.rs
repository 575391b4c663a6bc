//! Plans a hybrid table. Does no I/O.

use std::sync::Arc;

use arrow::datatypes::FieldRef;

use crate::connect::composite::Declaration;
use crate::connect::{SourceRef, TableSpec};
use crate::error::Result;
use crate::nested::NestedPlanner;
use crate::options;
use crate::run::Table;
use crate::source::HybridSource;
use crate::switch::{Side, Switch};

pub fn plan(table: &TableSpec<'_>, declaration: &Declaration) -> Result<SourceRef> {
    let [history, live] = options::identifiers(table.options)?;
    let switch = Switch::read(table.options, declaration)?;
    let history = NestedPlanner { table, declaration, switch: &switch, side: Side::History, name: &history };
    let live = NestedPlanner { side: Side::Live, name: &live, ..history };
    let with_offsets = |fields: &[FieldRef]| {
        let added = switch.offset_columns().iter().filter(|column| fields.iter().all(|field| field.name() != column.name()));
        Vec::from_iter(fields.iter().chain(added).cloned())
    };
    let of_time = declaration.time.as_ref().map(|time| time.inputs.fields().clone()).unwrap_or_default();

    Ok(Arc::new(HybridSource::new(Table {
        name: table.name.to_owned(),
        schema: table.schema.clone(),
        history: history.plan(&with_offsets(table.schema.fields()))?,
        index: history.plan(&with_offsets(&of_time))?,
        live: live.plan(table.schema.fields())?,
        switch,
    })))
}

//! Lets a copy change a column to any type, in the commit that replaces all rows. Until then readers see the table as it was.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef, SchemaRef};
use tiderace_base::error::Result;

use super::convert::{fits, origins};
use crate::store::Store;
use crate::table::{At, Definition, SnapshotRef, Table, TableRef};

/// The declared columns, if a run may give their types to stored ones that can't be widened to them.
#[derive(Clone, Debug)]
pub(super) struct Retyping(pub Option<SchemaRef>);

impl Retyping {
    /// The snapshot as the run writes it.
    pub fn apply(&self, snapshot: SnapshotRef) -> Result<SnapshotRef> {
        let Some(declared) = &self.0 else { return Ok(snapshot) };
        let stored = snapshot.layout().schema.fields();
        let unfit = |(at, (stored, origin)): (usize, (&FieldRef, Option<usize>))| {
            let own = declared.field(origin?).data_type();
            (!fits(own, stored.data_type()) && !snapshot.can_widen(stored.data_type(), own)).then(|| (at, own.clone()))
        };

        let columns = Vec::from_iter(stored.iter().zip(origins(declared.fields(), stored)).enumerate().filter_map(unfit));
        let retyped = if columns.is_empty() { None } else { snapshot.retyped(&columns)? };
        Ok(retyped.unwrap_or(snapshot))
    }

    /// The table as the run writes it.
    pub fn table(&self, table: &TableRef) -> TableRef {
        Arc::new(RetypedTable { table: table.clone(), retyping: self.clone() })
    }
}

#[derive(Debug)]
struct RetypedTable {
    table: TableRef,
    retyping: Retyping,
}

impl Table for RetypedTable {
    fn name(&self) -> String {
        self.table.name()
    }

    fn store(&self) -> &Store {
        self.table.store()
    }

    fn stored_type(&self, declared: &DataType) -> Result<DataType, String> {
        self.table.stored_type(declared)
    }

    fn load(&self, at: At) -> Result<Option<SnapshotRef>> {
        self.table.load(at)?.map(|snapshot| self.retyping.apply(snapshot)).transpose()
    }

    fn create(&self, definition: &Definition) -> Result<()> {
        self.table.create(definition)
    }
}

//! A copied table's columns when the capture connected.
//!
//! The capture stops before the first change that may have other columns. So it has read no value of a later column, and the next
//! start may add that column without reading the table again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::offset::Table;
use crate::catalog::attributes;
use crate::connection::{Connection, list, literal, parsed};
use crate::fault::{Fault, PgResult};

/// Stored in checkpoints.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Baseline {
    /// Its `relfilenode`, which every rewrite changes.
    file: u32,
    /// Also counts dropped columns.
    columns_ever: i16,
    columns: Vec<Column>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Column {
    name: String,
    /// The type and its modifier.
    kind: (u32, i32),
    /// The log may lack it.
    is_generated: bool,
}

impl Baseline {
    /// For each of these tables that exists, with its OID.
    pub fn read(connection: &mut Connection, oids: &[u32]) -> PgResult<Vec<(u32, Self)>> {
        if oids.is_empty() {
            return Ok(Vec::new());
        }

        let rows = connection.rows(&format!(
            "SELECT oid, relfilenode, relnatts, \
               (SELECT coalesce(json_agg(json_build_object('name', attname, 'kind', ARRAY[atttypid::bigint, atttypmod], \
                   'is_generated', attgenerated <> '') ORDER BY attnum), '[]') \
                 FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) \
             FROM pg_class c WHERE oid IN ({})",
            list(oids.iter().map(u32::to_string))
        ))?;
        let baseline = |[oid, file, columns_ever, columns]: [String; 4]| {
            let columns = serde_json::from_str(&columns).map_err(|_| Fault::protocol())?;
            Ok((parsed(&oid)?, Self { file: parsed(&file)?, columns_ever: parsed(&columns_ever)?, columns }))
        };
        rows.into_iter().map(baseline).collect()
    }

    pub fn has_column(&self, name: &str) -> bool {
        self.columns.iter().any(|column| column.name == name)
    }

    /// Whether those of the log's columns that it knows are its first ones. Otherwise a name has passed to a later column.
    pub fn begins_with(&self, logged: &[&str]) -> bool {
        let stored = Vec::from_iter(self.columns.iter().filter(|column| !column.is_generated).map(|column| column.name.as_str()));
        stored.starts_with(&Vec::from_iter(logged.iter().copied().filter(|name| stored.contains(name))))
    }

    /// Whether the table has only gained columns since `earlier`. A dropped one may have left its name to another.
    fn extends(&self, earlier: &Self) -> bool {
        let dropped = |of: &Self| i64::from(of.columns_ever) - of.columns.len() as i64;
        self.file == earlier.file && self.columns.starts_with(&earlier.columns) && dropped(self) == dropped(earlier)
    }

    pub fn has_columns_of(&self, other: &Self) -> bool {
        self.columns_ever == other.columns_ever && self.columns == other.columns
    }
}

/// If the table has gained some of these columns since its baseline, and has read the others: the values that earlier rows have there,
/// apart from NULL.
pub fn gained_columns(
    connection: &mut Connection,
    table: &Table,
    columns: &[&str],
) -> PgResult<Option<BTreeMap<String, String>>> {
    let gained = Vec::from_iter(columns.iter().filter(|name| table.columns.iter().all(|known| known.name != **name)));
    // Each partition has its own storage.
    let Some(baseline) = table.baseline.as_ref().filter(|_| !gained.is_empty() && !table.is_partitioned) else {
        return Ok(None);
    };

    // The server keeps a constant default beside the rows, as an array of one element.
    let found = connection.rows::<3>(&format!(
        "SELECT attname, atthasmissing, array_to_string(attmissingval, '') FROM pg_attribute \
         WHERE attrelid = {} AND attnum > {} AND attname IN ({})",
        table.oid,
        baseline.columns_ever,
        list(gained.iter().map(|name| literal(name)))
    ))?;
    let are_all_new = found.len() == gained.len();
    let with_value = found.into_iter().filter(|[_, has_value, _]| has_value == "t");
    let defaults = BTreeMap::from_iter(with_value.map(|[name, _, value]| (name, value)));

    // The target would get the blanks that the job removes.
    let is_padded =
        attributes(connection, table.oid)?.iter().any(|column| column.form.is_padded && defaults.contains_key(&column.name));

    // Read last, so that it also shows a rewrite that has cleared `atthasmissing`.
    let is_extended = Baseline::read(connection, &[table.oid])?.iter().any(|(_, now)| now.extends(baseline));
    Ok((are_all_new && !is_padded && is_extended).then_some(defaults))
}

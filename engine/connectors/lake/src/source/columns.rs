//! Finds the declared columns in a table, and notices when they change.

use std::collections::BTreeMap;

use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::filesystem::parquet::{find_field, fits};
use tiderace_connect::format::columns::sql_type;

use super::scan::Scan;
use crate::read::{field_id, physical_name};

/// The declared fields at any depth, by their paths, as the table had them at the first start.
pub type Identities = BTreeMap<String, Identity>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identity {
    id: Option<i32>,
    name: String,
    /// `None` for a nested type, which may gain fields.
    sql_type: Option<String>,
}

impl Identity {
    fn of(field: &Field) -> Self {
        let sql_type = (!field.data_type().is_nested()).then(|| sql_type(field));
        Self { id: field_id(field), name: physical_name(field).to_owned(), sql_type }
    }

    /// A Delta table gains IDs when column mapping is turned on.
    fn is_same_field(&self, other: &Self) -> bool {
        self.id.zip(other.id).map_or(self.name == other.name, |(own, other)| own == other)
    }
}

/// A declared field, and the table's field of that name.
struct Match<'a> {
    path: String,
    declared: &'a FieldRef,
    stored: Option<&'a FieldRef>,
}

impl Match<'_> {
    fn change_since(&self, first: &Identity) -> Option<String> {
        let Some((stored, now)) =
            self.stored.map(|field| (field, Identity::of(field))).filter(|(_, now)| now.is_same_field(first))
        else {
            return Some("was dropped, renamed or replaced".to_owned());
        };
        let is_expected = now.sql_type == first.sql_type || now.sql_type == Identity::of(self.declared).sql_type;
        (!is_expected).then(|| format!("is now {}", sql_type(stored)))
    }

    fn check(&self, scan: &Scan, first: &Identities) -> Result<()> {
        let table = scan.table.name();
        let path = &self.path;
        if let Some(change) = first.get(path).and_then(|first| self.change_since(first)) {
            return Err(scan.changed(&format!("has changed: column `{path}` {change}")));
        }

        let (code, message) = match self.stored {
            None => (Code::TableMismatch, format!("{table} has no column `{path}`")),
            Some(stored) if !is_readable(stored) => {
                (Code::TableUnsupported, format!("column `{path}` of {table} has an unsupported type"))
            }
            Some(stored) if !fits(stored.data_type(), self.declared) => {
                let stored = sql_type(stored);
                let declared = sql_type(self.declared);
                (Code::TableMismatch, format!("column `{path}` of {table} is {stored}, but is declared as {declared}"))
            }
            Some(_) => return Ok(()),
        };
        Err(Diagnostic::new(code, message).hint("declare the columns as `tiderace schema` prints them"))
    }
}

pub fn is_readable(field: &Field) -> bool {
    !field.data_type().is_null() && children(field).iter().all(|child| is_readable(child))
}

pub fn identities(declared: &Schema, stored: &Schema) -> Identities {
    let found = match_names("", declared.fields(), stored.fields()).into_iter();
    found.filter_map(|found| Some((found.path, Identity::of(found.stored?)))).collect()
}

/// The index in `stored` of each column that the scan delivers.
pub fn bind(scan: &Scan, stored: &Schema, first: &Identities) -> Result<Vec<usize>> {
    for found in &match_names("", scan.schema.fields(), stored.fields()) {
        found.check(scan, first)?;
    }
    Ok(scan.schema.fields().iter().filter_map(|field| find_field(stored.fields(), field.name())).collect())
}

fn children(field: &Field) -> &[FieldRef] {
    match field.data_type() {
        DataType::Struct(fields) => fields,
        DataType::List(element) => std::slice::from_ref(element),
        DataType::Map(entry, _) => children(entry),
        _ => &[],
    }
}

fn match_names<'a>(prefix: &str, declared: &'a Fields, stored: &'a Fields) -> Vec<Match<'a>> {
    declared.iter().flat_map(|field| match_field(prefix, field, find_field(stored, field.name()).map(|at| &stored[at]))).collect()
}

/// Children come first, so that errors name the innermost field.
fn match_field<'a>(prefix: &str, declared: &'a FieldRef, stored: Option<&'a FieldRef>) -> Vec<Match<'a>> {
    let path = format!("{prefix}{}", declared.name().replace('.', "\\."));
    let prefix = format!("{path}.");
    let mut all = match (declared.data_type(), stored.map(|field| field.data_type())) {
        (DataType::Struct(declared), Some(DataType::Struct(stored))) => match_names(&prefix, declared, stored),
        _ => {
            let pairs = children(declared).iter().zip(stored.into_iter().flat_map(|field| children(field)));
            pairs.flat_map(|(declared, stored)| match_field(&prefix, declared, Some(stored))).collect()
        }
    };
    all.push(Match { path, declared, stored });
    all
}

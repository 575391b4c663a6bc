//! Reads a table's columns from the server's catalog.

use arrow::datatypes::Schema;
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};

use crate::connection::{Connection, list, literal, parsed};
use crate::fault::PgResult;
use crate::values::TextForm;

/// The OID of `char(n)`.
pub const PADDED_TEXT: u32 = 1042;
/// The OID of `numeric`.
pub const NUMERIC: u32 = 1700;

/// A column in the database. Stored in checkpoints.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Attribute {
    pub name: String,
    /// The OID of its type, and the type's modifier.
    pub kind: (u32, i32),
    /// What follows `::` to make a text compare as the column does: type and collation. Without a length, which would cut or round.
    pub cast: String,
    pub is_generated: bool,
    /// Its position in the table's [key](key_index).
    #[serde(rename = "key_place")]
    pub key_index: Option<usize>,
    /// Its `attnum`, which no other column of the table ever gets. Older checkpoints have none.
    #[serde(default)]
    pub number: Option<i16>,
    /// Older checkpoints have the default, as their state holds values that were read that way.
    #[serde(default)]
    pub form: TextForm,
    /// A copy has gained it without a new snapshot, so earlier changes lack it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_added: bool,
}

/// A subquery for the index that identifies the rows of `table`, an expression for an OID: the primary key, or else a unique key of
/// `NOT NULL` columns that compares as they do. It has the columns of `pg_index`, and the `numbers` of the key's attributes.
pub fn key_index(table: &str) -> String {
    format!(
        "(SELECT i.*, (i.indkey::int2[])[0:i.indnkeyatts - 1] AS numbers FROM pg_index i \
          WHERE i.indrelid = {table} AND i.indimmediate AND (i.indisprimary \
            OR i.indisunique AND i.indisvalid AND NOT i.indisexclusion AND i.indpred IS NULL AND NOT EXISTS ( \
              SELECT FROM generate_series(0, i.indnkeyatts - 1) part JOIN pg_opclass o ON o.oid = i.indclass[part] \
                LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[part] \
              WHERE (a.attnotnull AND a.attgenerated = '' AND a.attcollation = i.indcollation[part] AND o.opcdefault) IS NOT TRUE)) \
          ORDER BY i.indisprimary DESC, i.indisreplident DESC, numbers LIMIT 1)"
    )
}

/// A condition on `pg_class c`: that its replica identity is its [key](key_index).
pub fn logs_key() -> String {
    format!(
        "EXISTS (SELECT FROM {} own WHERE c.relreplident = 'd' AND own.indisprimary \
           OR c.relreplident = 'i' AND own.indisreplident AND c.relkind = 'r' AND NOT c.relispartition)",
        key_index("c.oid")
    )
}

pub fn attributes(connection: &mut Connection, table: u32) -> PgResult<Vec<Attribute>> {
    let rows = connection.rows(&format!(
        "SELECT attname, atttypid, atttypmod, \
           format_type(atttypid, -1) || coalesce(' COLLATE ' || nullif(attcollation, 0)::regcollation::text, ''), attgenerated, \
           array_position((SELECT numbers FROM {key} own), attnum), attnum, \
           (WITH RECURSIVE inner_types(oid) AS (SELECT atttypid UNION \
               SELECT coalesce(nullif(typbasetype, 0), typelem) FROM inner_types JOIN pg_type USING (oid)) \
             SELECT bool_or(oid = {PADDED_TEXT}) FROM inner_types), \
           (SELECT typdelim FROM pg_type WHERE oid = atttypid) \
         FROM pg_attribute WHERE attrelid = {table} AND attnum > 0 AND NOT attisdropped ORDER BY attnum",
        key = key_index(&table.to_string())
    ))?;

    let attribute = |[name, kind, modifier, cast, generated, place, number, padded, delimiter]: [String; 9]| {
        let kind = (parsed(&kind)?, parsed(&modifier)?);
        Ok(Attribute {
            name,
            kind,
            cast,
            is_generated: !generated.is_empty(),
            key_index: place.parse().ok(),
            number: number.parse().ok(),
            form: TextForm { is_padded: padded == "t", delimiter: parsed(&delimiter)?, checks_bounds: true },
            is_added: false,
        })
    };
    rows.into_iter().map(attribute).collect()
}

/// A condition on `column`: that it is `name`, or else, if no row of `exact` has that name, that it matches it as a pattern.
pub fn named(connection: &mut Connection, column: &str, name: &str, exact: &str) -> PgResult<String> {
    let is_equal = format!("{column} = {}", literal(name));
    let exists: bool = connection.value(&format!("SELECT EXISTS (SELECT FROM {exact} AND {is_equal})::text"))?;
    Ok(if exists { is_equal } else { format!("{column} ~ {}", literal(&format!("^(?:{name})$"))) })
}

/// A table's name with its schema, so that it doesn't depend on the search path.
pub fn full_name(connection: &mut Connection, name: &str) -> PgResult<String> {
    let name = literal(name);
    connection
        .value(&format!("SELECT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_class WHERE oid = {name}::regclass"))
}

/// The full name of the table or view that SQL calls `name`, and its attribute for each of `columns`.
pub fn describe(connection: &mut Connection, name: &str, columns: &Schema) -> PgResult<(String, Vec<Attribute>)> {
    let oid = connection.value(&format!("SELECT {}::regclass::oid", literal(name)))?;
    let name = full_name(connection, name)?;
    let all = attributes(connection, oid)?;
    let found = columns.fields().iter().map(|field| find(&all, field.name(), &name).cloned()).collect::<Result<_>>()?;
    Ok((name, found))
}

/// The attribute that a declared column refers to: by its exact name, else ignoring case.
pub fn find<'a>(all: &'a [Attribute], column: &str, table: &str) -> Result<&'a Attribute> {
    let mut like = all.iter().filter(|attribute| attribute.name.eq_ignore_ascii_case(column));
    let only = like.next().filter(|_| like.next().is_none());
    all.iter().find(|attribute| attribute.name == column).or(only).ok_or_else(|| {
        Diagnostic::new(Code::UnsupportedSchema, format!("PostgreSQL table {table} has no column '{column}'"))
            .hint(format!("its columns are: {}", list(all.iter().map(|attribute| attribute.name.clone()))))
    })
}

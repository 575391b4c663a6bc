//! Views and their indexes as PostgreSQL's relations. A view's key is an index named `<view>_pkey`.

use arrow::datatypes::{Field, SchemaRef};
use pgwire::api::Type;
use sqlparser::keywords::{ALL_KEYWORDS, ALL_KEYWORDS_INDEX, RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_TABLE_ALIAS};

use super::Catalog;
use crate::values::types;

/// Lower numbers mean built-in objects to clients.
const FIRST_OID: i64 = 16_384;
/// In place of a view's query, which may name what the role cannot read.
pub(super) const VIEW_DEFINITION: &str = "-- see the job's SQL";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    View,
    Key,
    Index,
}

pub(super) struct Relation {
    pub oid: i64,
    pub name: String,
    pub kind: Kind,
    pub view_oid: i64,
    pub view: String,
    /// Positions in the view.
    pub columns: Vec<usize>,
    pub has_index: bool,
    pub rows: i64,
    /// Of the view with all its indexes.
    pub bytes: i64,
    schema: SchemaRef,
}

pub(super) struct Attribute<'a> {
    pub relation: &'a Relation,
    /// Counted from 1.
    pub number: i64,
    pub field: &'a Field,
    pub pg_type: Type,
}

impl Relation {
    pub fn all(catalog: &Catalog) -> Vec<Self> {
        let mut all = Vec::new();
        let statuses = catalog.run.views.status();
        for view in catalog.run.views.list() {
            let status = statuses.iter().find(|status| status.name == view.name);
            let (rows, bytes) = status.map_or((0, 0), |status| (status.rows as i64, status.bytes as i64));
            let mut parts = vec![(view.name.clone(), Kind::View, (0..view.schema.fields().len()).collect())];
            parts.extend((!view.key.is_empty()).then(|| (format!("{}_pkey", view.name), Kind::Key, view.key.clone())));
            parts.extend(view.indexes.iter().map(|(name, columns)| (name.clone(), Kind::Index, columns.clone())));

            let view_oid = FIRST_OID + all.len() as i64;
            let is_indexed = parts.len() > 1;
            for (oid, (name, kind, columns)) in (view_oid..).zip(parts) {
                let schema = view.schema.clone();
                let view = view.name.clone();
                let has_index = is_indexed && kind == Kind::View;
                all.push(Self { oid, name, kind, view_oid, view, columns, has_index, rows, bytes, schema });
            }
        }

        // Last, so that a new grant doesn't change the numbers.
        all.retain(|relation| catalog.login.may_select(&relation.view));
        all
    }

    pub fn is_view(&self) -> bool {
        self.kind == Kind::View
    }

    pub fn attributes(&self) -> impl Iterator<Item = Attribute<'_>> {
        let fields = self.columns.iter().map(|column| self.schema.field(*column));
        (1..).zip(fields).map(|(number, field)| Attribute { relation: self, number, field, pg_type: types::of_field(field) })
    }

    pub fn column_names(&self) -> Vec<String> {
        self.attributes().map(|attribute| quote_name(attribute.field.name())).collect()
    }

    pub fn index_definition(&self) -> String {
        let unique = if self.kind == Kind::Key { "UNIQUE " } else { "" };
        let name = quote_name(&self.name);
        let view = quote_name(&self.view);
        let columns = self.column_names().join(", ");
        format!("CREATE {unique}INDEX {name} ON public.{view} USING btree ({columns})")
    }
}

/// PostgreSQL's reserved words. Our parser has further ones.
const RESERVED: &str = "all analyse analyze and any array as asc asymmetric authorization binary both case cast check collate collation \
    column concurrently constraint create cross current_catalog current_date current_role current_schema current_time current_timestamp \
    current_user default deferrable desc distinct do else end except false fetch for foreign freeze from full grant group having ilike in \
    initially inner intersect into is isnull join lateral leading left like limit localtime localtimestamp natural not notnull null offset \
    on only or order outer overlaps placing primary references returning right select session_user similar some symmetric table \
    tablesample then to trailing true union unique user using variadic verbose when where window with";

/// Adds quotes where a name needs them.
pub(crate) fn quote_name(name: &str) -> String {
    let keyword = ALL_KEYWORDS.binary_search(&name.to_ascii_uppercase().as_str()).map(|index| ALL_KEYWORDS_INDEX[index]);
    let is_reserved = keyword
        .is_ok_and(|word| RESERVED_FOR_COLUMN_ALIAS.contains(&word) || RESERVED_FOR_TABLE_ALIAS.contains(&word))
        || RESERVED.split_whitespace().any(|word| word == name);
    let is_letter = |c: char| c.is_ascii_lowercase() || c == '_';
    let is_plain = name.starts_with(is_letter) && name.chars().all(|c| is_letter(c) || c.is_ascii_digit());
    if is_plain && !is_reserved { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

//! The catalog as one statement sees it, and the names and OIDs of its objects.

use pgwire::api::Type;

use super::Catalog;
use super::definitions::{Definition, TABLES};
use super::relations::{Relation, quote_name};
use super::value::Value;
use crate::sql::parser::parse_name;
use crate::values::types::{self, TYPES};

pub(super) const DATABASE: i64 = 1;
// The same numbers as in PostgreSQL.
pub(super) const OWNER: i64 = 10;
pub(super) const PG_CATALOG: i64 = 11;
pub(super) const PUBLIC: i64 = 2200;
pub(super) const SCHEMAS: [(i64, &str); 3] = [(PG_CATALOG, "pg_catalog"), (PUBLIC, "public"), (13_000, "information_schema")];
const FIRST_PROCEDURE: i64 = 9000;
/// Clients compare the results of functions with these. No value has them.
const PSEUDO_TYPES: [Type; 6] = [Type::TRIGGER, Type::EVENT_TRIGGER, Type::VOID, Type::RECORD, Type::CSTRING, Type::INTERNAL];

pub(super) struct Objects {
    pub catalog: Catalog,
    /// By OID.
    pub relations: Vec<Relation>,
    /// The functions that read and write types. Drivers choose their decoders by these names.
    pub procedures: Vec<(i64, String)>,
}

/// The name of a type's function `in`, `out`, `recv` or `send`.
pub(super) fn procedure_name(pg_type: &Type, action: &str) -> String {
    let has_underscore = types::lookup(pg_type).is_some_and(|info| matches!(info.category, "D" | "T"))
        || matches!(*pg_type, Type::NUMERIC | Type::JSON | Type::JSONB | Type::UUID);
    match types::element(pg_type) {
        Some(_) => format!("array_{action}"),
        None => format!("{}{}{action}", pg_type.name(), if has_underscore { "_" } else { "" }),
    }
}

impl Objects {
    pub fn new(catalog: &Catalog) -> Self {
        let all = TYPES.iter().map(|info| &info.scalar).chain([&TYPES[0].array]);
        let names = all.flat_map(|pg_type| ["in", "out", "recv", "send"].map(|action| procedure_name(pg_type, action)));
        Self { catalog: catalog.clone(), relations: Relation::all(catalog), procedures: (FIRST_PROCEDURE..).zip(names).collect() }
    }

    pub fn views(&self) -> impl Iterator<Item = &Relation> {
        self.relations.iter().filter(|relation| relation.is_view())
    }

    pub fn indexes(&self) -> impl Iterator<Item = &Relation> {
        self.relations.iter().filter(|relation| !relation.is_view())
    }

    /// By OID or by name.
    pub fn relation(&self, value: &Value) -> Option<&Relation> {
        let oid = self.oid(&Type::REGCLASS, value)?;
        self.relations.get(self.relations.binary_search_by_key(&oid, |relation| relation.oid).ok()?)
    }

    /// Finds an object of the kind of `reference`, such as `regclass`.
    pub fn oid(&self, reference: &Type, value: &Value) -> Option<i64> {
        let Some(text) = value.text().filter(|text| text.parse::<i64>().is_err()) else {
            return value.number().or_else(|| value.text()?.parse().ok());
        };

        let database = format!("{}.", quote_name(&self.catalog.run.name));
        let text = text.strip_prefix(&database).filter(|rest| rest.contains('.')).unwrap_or(text);
        let plain = text.replace('"', "");
        let (schema, name) = plain.split_once('.').map_or((None, &*plain), |(schema, name)| (Some(schema), name));
        match *reference {
            Type::REGCLASS => {
                let own = parse_name(text)
                    .ok()
                    .and_then(|name| name.find(&self.relations, |relation| &relation.name).map(|found| found.oid));
                own.or_else(|| Some(Definition::find(schema, name)?.oid))
            }
            Type::REGTYPE => {
                let pseudo_type = || PSEUDO_TYPES.into_iter().find(|pg_type| pg_type.name() == name);
                types::named(name).or_else(pseudo_type).map(|pg_type| pg_type.oid().into())
            }
            Type::REGNAMESPACE => SCHEMAS.iter().find(|(_, known)| *known == plain).map(|(oid, _)| *oid),
            Type::REGROLE => (plain == self.catalog.login.role()).then_some(OWNER),
            _ => {
                // No function here is overloaded, so the types of its arguments don't matter.
                let name = name.split_once('(').map_or(name, |(name, _)| name.trim_end());
                self.procedures.iter().find(|(_, known)| known == name).map(|(oid, _)| *oid)
            }
        }
    }

    pub fn name(&self, reference: &Type, oid: i64) -> String {
        let name = match *reference {
            _ if oid == 0 => Some("-".to_owned()),
            Type::REGCLASS => {
                let own = self.relation(&oid.into()).map(|relation| relation.name.as_str());
                own.or_else(|| Some(TABLES.iter().find(|table| table.oid == oid)?.name)).map(quote_name)
            }
            Type::REGTYPE => u32::try_from(oid).ok().and_then(Type::from_oid).map(|pg_type| types::sql_name(&pg_type, -1)),
            Type::REGNAMESPACE => SCHEMAS.iter().find(|(known, _)| *known == oid).map(|(_, name)| (*name).to_owned()),
            Type::REGROLE => (oid == OWNER).then(|| quote_name(self.catalog.login.role())),
            _ => self.procedures.iter().find(|(known, _)| *known == oid).map(|(_, name)| name.clone()),
        };
        name.unwrap_or_else(|| oid.to_string())
    }
}

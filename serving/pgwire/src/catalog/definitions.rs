//! The columns of the catalog's tables, and rows that name only some of them.

use std::sync::LazyLock;

use pgwire::api::Type;

use super::value::{Kind, Row, Value};
use crate::values::types;

pub(super) static TABLES: LazyLock<Vec<Definition>> = LazyLock::new(|| {
    include_str!("tables.txt").lines().skip(1).map(|line| Definition::parse(line).expect("tables.txt is well-formed")).collect()
});

pub(super) struct Definition {
    pub schema: &'static str,
    pub name: &'static str,
    pub oid: i64,
    /// With whether each may be NULL.
    pub columns: Vec<(&'static str, Type, bool)>,
}

/// Values, each for one or more blank-separated columns.
pub(super) type Cells = Vec<(&'static str, Value)>;

macro_rules! cells {
    ($($names:literal: $value:expr),* $(,)?) => { vec![$(($names, $crate::catalog::value::Value::from($value))),*] };
}
pub(super) use cells;

impl Definition {
    fn parse(line: &'static str) -> Option<Self> {
        let mut words = line.split(' ');
        let (schema, name) = words.next()?.split_once('.')?;
        let oid = words.next()?.parse().ok()?;

        let column = |word: &'static str| {
            let (name, written) = word.split_once(':')?;
            // PostgreSQL's internal types are text here.
            let otherwise = if written.starts_with('_') { Type::TEXT_ARRAY } else { Type::TEXT };
            Some((name, types::named(written.trim_end_matches('!')).unwrap_or(otherwise), !written.ends_with('!')))
        };
        Some(Self { schema, name, oid, columns: words.map(column).collect::<Option<_>>()? })
    }

    pub fn find(schema: Option<&str>, name: &str) -> Option<&'static Self> {
        TABLES.iter().find(|table| table.schema == schema.unwrap_or("pg_catalog") && table.name == name)
    }

    /// The other columns are NULL, or else zero, false or empty. Cells for columns of other tables are left out.
    pub fn row(&self, cells: Cells) -> Row {
        let mut row = Vec::from_iter(self.columns.iter().map(|(_, pg_type, is_nullable)| match Kind::of(pg_type) {
            _ if *is_nullable => Value::Null,
            Kind::Flag => false.into(),
            Kind::Number | Kind::Reference => 0.into(),
            Kind::List { .. } => Value::List(Row::default()),
            _ => "".into(),
        }));

        for (names, value) in cells {
            let places = names.split(' ').filter_map(|name| self.columns.iter().position(|(column, ..)| *column == name));
            for at in places {
                row[at] = value.clone();
            }
        }

        row.into()
    }
}

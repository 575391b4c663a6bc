//! What an `ALTER TABLE` does to a table's columns.

use super::Token::{self, Mark};
use super::defaults::{Initial, initial_value};
use super::{Captured, Statement, Type, after, clauses};

/// What a clause may be about besides columns and the keys that identify or change rows.
const OTHER_OBJECTS: &str = "index|key|unique|fulltext|spatial|check|partition";
const CONSTRAINTS: &str = "constraint|primary|foreign";

/// A column that a table gains, with one value in all its rows.
pub struct AddedColumn {
    /// In lower case.
    pub name: String,
    pub kind: String,
    /// As the server prints it; `None` for NULL.
    pub value: Option<String>,
}

impl Statement {
    /// Whether it may change the table's columns, its primary key or its foreign keys.
    pub fn alters_definition(&self, table: &Captured<'_>) -> bool {
        self.clauses_of(table).iter().any(|clause| match clause {
            [verb, object, ..] if verb.is("rename") => object.is("column"),
            [verb, object, ..] => verb.is("add|drop|modify|change") && !object.is(OTHER_OBJECTS),
            _ => false,
        })
    }

    /// The columns that it adds, if the statement alone tells their values.
    pub fn added_constant_columns(&self, table: &Captured<'_>) -> Vec<AddedColumn> {
        let all = self.clauses_of(table);
        // They could give a new column a default.
        if all.iter().filter_map(|clause| clause.first()).any(|verb| verb.is("alter|modify|change")) {
            return Vec::new();
        }

        let definitions = all.into_iter().flat_map(|clause| match clause {
            [verb, object, ..] if !verb.is("add") || object.is(OTHER_OBJECTS) || object.is(CONSTRAINTS) => Vec::new(),
            [_, rest @ ..] => match after(rest, "column") {
                [Mark('('), several @ .., Mark(')')] => clauses(several).collect(),
                one => vec![one],
            },
            [] => Vec::new(),
        });

        let column = |definition: &[Token]| {
            let (name, rest) = definition.split_first()?;
            let value = match initial_value(rest) {
                Initial::Null => None,
                Initial::Constant(value) if !self.has_backslash => Some(value),
                Initial::Constant(_) | Initial::Unknown => return None,
            };
            Some(AddedColumn { name: name.name()?.to_lowercase(), kind: Type::parse(rest).to_string(), value })
        };
        definitions.filter_map(column).collect()
    }

    /// None unless it alters this table.
    fn clauses_of(&self, table: &Captured<'_>) -> Vec<&[Token]> {
        let [verb, object, rest @ ..] = &self.tokens[..] else { return Vec::new() };
        match self.name(rest).filter(|_| verb.is("alter") && object.is("table")) {
            Some((database, name, changes)) if table.is_named(database, name) => clauses(changes).collect(),
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offset::TableOffset;

    fn with_statement<T>(sql: &str, ask: impl Fn(&Statement, &Captured<'_>) -> T) -> T {
        let offset = &TableOffset::default();
        let table = Captured { database: "shop", table: "t", ignores_case: false, allows_cascades: false, offset };
        ask(&Statement::new(sql, "shop", true), &table)
    }

    #[test]
    fn added_columns_have_the_values_that_the_server_prints() {
        for (changes, columns) in [
            ("ADD Note VARCHAR(20) NULL COMMENT 'not null' AFTER id, ALGORITHM = INSTANT", "note"),
            ("ADD COLUMN (a DECIMAL(5, 2) DEFAULT NULL, b INT DEFAULT 1, `index` TEXT), ADD INDEX i (a)", "a b=1 index"),
            ("ADD a TIMESTAMP NULL, ADD b TIMESTAMP, ADD c INT NOT NULL, ADD d INT AS (1), ADD e SERIAL", "a c=0"),
            (
                "ADD a BOOL NOT NULL DEFAULT TRUE, ADD b BIGINT DEFAULT '-5' FIRST, ADD c DECIMAL(5, 2) DEFAULT -1.5",
                "a=1 b=-5 c=-1.50",
            ),
            ("ADD a VARCHAR(9) DEFAULT 'it''s', ADD b CHAR(2) NOT NULL, ADD c ENUM('x', 'y') DEFAULT 'y'", "a=it's b= c=y"),
            ("ADD a INT DEFAULT 1.5, ADD b INT DEFAULT 007, ADD c DECIMAL(5, 1) DEFAULT 1.25, ADD d INT DEFAULT (1 + 1)", ""),
            ("ADD a ENUM('x') DEFAULT 'X', ADD b CHAR(2) DEFAULT 'a ', ADD c CHAR(2) DEFAULT 'a' 'b', ADD d DATE NOT NULL", ""),
            ("ADD a INT DEFAULT -0, ADD b INT DEFAULT 1e3, ADD c CHAR(4) DEFAULT 'café', ADD d INT NOT NULL AUTO_INCREMENT", ""),
            (r"ADD a CHAR(2) DEFAULT '\n'", ""),
            ("ADD a INT DEFAULT 1 DEFAULT 2, ADD b INT NOT NULL NULL, ADD c INT CHECK (c IS NOT NULL OR TRUE)", ""),
            ("ADD a INT, ALTER a SET DEFAULT 5", ""),
            ("ADD CONSTRAINT a FOREIGN KEY (id) REFERENCES u (id)", ""),
        ] {
            let added = with_statement(&format!("ALTER TABLE t {changes}"), Statement::added_constant_columns);
            let shown = |column: AddedColumn| Vec::from_iter([column.name].into_iter().chain(column.value)).join("=");
            assert_eq!(Vec::from_iter(added.into_iter().map(shown)).join(" "), columns, "{changes}");
        }
    }

    #[test]
    fn indexes_and_other_tables_leave_the_definition() {
        for (sql, is_altered) in [
            ("ALTER TABLE t ADD INDEX (a), DROP KEY b, RENAME INDEX c TO d, COMMENT 'add'", false),
            ("ALTER TABLE u ADD a INT", false),
            ("ALTER TABLE shop.t ADD INDEX (a), RENAME COLUMN a TO b", true),
            ("ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES u (id)", true),
        ] {
            assert_eq!(with_statement(sql, Statement::alters_definition), is_altered, "{sql}");
        }
    }
}

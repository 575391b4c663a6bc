//! What an `ALTER TABLE` does to a table's columns.

use super::Token::{self, Mark};
use super::{Captured, Statement, Type, after, clauses};

/// What a clause may be about besides columns and the keys that identify or change rows.
const OTHER_OBJECTS: &str = "index|key|unique|fulltext|spatial|check|partition";
const CONSTRAINTS: &str = "constraint|primary|foreign";

impl Statement {
    /// Whether it may change the table's columns, its primary key or its foreign keys.
    pub fn alters_definition(&self, table: &Captured<'_>) -> bool {
        self.clauses_of(table).iter().any(|clause| match clause {
            [verb, object, ..] if verb.is("rename") => object.is("column"),
            [verb, object, ..] => verb.is("add|drop|modify|change") && !object.is(OTHER_OBJECTS),
            _ => false,
        })
    }

    /// The columns that it adds with NULL in all rows: their names in lower case, and their types.
    pub fn added_null_columns(&self, table: &Captured<'_>) -> Vec<(String, String)> {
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
            let (name, rest) = definition.split_first().filter(|(_, rest)| leaves_null(rest))?;
            Some((name.name()?.to_lowercase(), Type::parse(rest).to_string()))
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

/// Whether existing rows get NULL for a column with this type and these attributes.
fn leaves_null(definition: &[Token]) -> bool {
    let has = |keywords| definition.iter().any(|token| token.is(keywords));
    let has_default = definition.windows(2).any(|pair| pair[0].is("default") && !pair[1].is("null"));
    // A session may make a TIMESTAMP NOT NULL by default.
    let is_implicitly_set = definition.first().is_none_or(|kind| kind.is("timestamp")) && !has("null");
    !has_default && !is_implicitly_set && !has("not|as|auto_increment|serial|key")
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
    fn only_columns_without_values_count_as_null() {
        for (changes, names) in [
            ("ADD Note VARCHAR(20) NULL COMMENT 'not null' AFTER id, ALGORITHM = INSTANT", "note"),
            ("ADD COLUMN (a DECIMAL(5, 2) DEFAULT NULL, b INT DEFAULT 1, `index` TEXT), ADD INDEX i (a)", "a index"),
            ("ADD a TIMESTAMP NULL, ADD b TIMESTAMP, ADD c INT NOT NULL, ADD d INT AS (1), ADD e SERIAL", "a"),
            ("ADD a INT, ALTER a SET DEFAULT 5", ""),
            ("ADD CONSTRAINT a FOREIGN KEY (id) REFERENCES u (id)", ""),
        ] {
            let added = with_statement(&format!("ALTER TABLE t {changes}"), Statement::added_null_columns);
            assert_eq!(Vec::from_iter(added.into_iter().map(|(name, _)| name)).join(" "), names, "{changes}");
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

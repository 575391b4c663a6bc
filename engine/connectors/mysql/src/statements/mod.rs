//! What a statement in the log means for a captured table. The log has no rows for the changes that such statements make.

mod columns;
mod defaults;
mod partitions;

use tiderace_connect::connect::TableChange::{self, Dropped, Rewritten, Truncated};

use crate::offset::TableOffset;
use Token::{Mark, Name, Text, Word};
pub use partitions::PartitionLists;

#[derive(Debug, PartialEq)]
enum Token {
    Word(String),
    /// A quoted identifier.
    Name(String),
    Text(String),
    Mark(char),
}

impl Token {
    fn is(&self, keywords: &str) -> bool {
        matches!(self, Word(word) if keywords.split('|').any(|keyword| word.eq_ignore_ascii_case(keyword)))
    }

    fn name(&self) -> Option<&str> {
        if let Word(name) | Name(name) = self { Some(name) } else { None }
    }
}

fn tokens(mut rest: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '$') || !letter.is_ascii();
    while let Some(first) = rest.chars().next() {
        rest = if let Some(executed) = rest.strip_prefix("/*!") {
            executed.trim_start_matches(|letter: char| letter.is_ascii_digit())
        } else if let Some(comment) = rest.strip_prefix("/*") {
            comment.split_once("*/").map_or("", |(_, after)| after)
        } else if let Some(after) = rest.strip_prefix("*/") {
            after
        } else if first == '#' || rest.strip_prefix("--").is_some_and(|after| after.starts_with(char::is_whitespace)) {
            rest.split_once('\n').map_or("", |(_, after)| after)
        } else if is_word(first) {
            let (word, after) = rest.split_at(rest.find(|letter| !is_word(letter)).unwrap_or(rest.len()));
            tokens.push(Word(word.to_owned()));
            after
        } else if matches!(first, '`' | '"' | '\'') {
            let mut letters = rest[1..].chars();
            let mut text = String::new();
            while let Some(letter) = letters.next() {
                match letter {
                    '\\' if first != '`' => text.extend(letters.next()),
                    _ if letter != first => text.push(letter),
                    _ if letters.as_str().starts_with(first) => text.extend(letters.next()),
                    _ => break,
                }
            }

            tokens.push(if first == '\'' { Text(text) } else { Name(text) });
            letters.as_str()
        } else {
            tokens.extend((!first.is_whitespace()).then_some(Mark(first)));
            &rest[1..]
        };
    }

    tokens
}

/// Skips these keywords.
fn after<'a>(tokens: &'a [Token], keywords: &str) -> &'a [Token] {
    &tokens[tokens.iter().take_while(|token| token.is(keywords)).count()..]
}

/// Options of a table need no commas between them.
fn sets_other_engine(options: &[Token]) -> bool {
    let mut engines =
        options.split(|token| token.is("engine")).skip(1).filter_map(|rest| rest.iter().find(|token| **token != Mark('=')));
    engines.any(|engine| !matches!(engine, Word(name) | Name(name) | Text(name) if name.eq_ignore_ascii_case("innodb")))
}

/// Splits at the commas outside of parentheses.
fn clauses(tokens: &[Token]) -> impl Iterator<Item = &[Token]> {
    let mut depth = 0;
    tokens.split(move |token| {
        depth += i32::from(*token == Mark('(')) - i32::from(*token == Mark(')'));
        depth == 0 && *token == Mark(',')
    })
}

fn cascades(tokens: &[Token]) -> bool {
    tokens.windows(3).any(|words| words[0].is("on") && words[1].is("update|delete") && words[2].is("cascade|set"))
}

/// Whether a `CREATE TABLE` has a foreign key that changes the table's rows.
pub fn has_cascading_key(definition: &str) -> bool {
    cascades(&tokens(definition))
}

/// The number of labels in a type such as `enum('a','b')`.
pub fn count_labels(full_type: &str) -> usize {
    Type::parse(&tokens(full_type)).arguments.len()
}

/// A table whose changes are read.
pub struct Captured<'a> {
    pub database: &'a str,
    pub table: &'a str,
    /// Whether the server ignores the case of those names.
    pub ignores_case: bool,
    pub allows_cascades: bool,
    /// Has its definition before the statement.
    pub offset: &'a TableOffset,
}

impl Captured<'_> {
    pub fn is_named(&self, database: &str, table: &str) -> bool {
        let is_same = |a: &str, b: &str| a == b || self.ignores_case && a.to_lowercase() == b.to_lowercase();
        is_same(database, self.database) && is_same(table, self.table)
    }
}

pub struct Statement {
    tokens: Vec<Token>,
    /// That of names without one.
    database: String,
    /// Whether it would have failed rather than cut a value.
    is_strict: bool,
    /// Its texts may then differ from their tokens.
    has_backslash: bool,
}

/// What a statement has changed in a table's definition.
#[derive(Debug, Default)]
pub struct Altered {
    /// Columns in lower case, with their new types.
    pub types: Vec<(String, String)>,
    pub lists: Option<PartitionLists>,
}

impl Altered {
    pub fn is_empty(&self) -> bool {
        self.types.is_empty() && self.lists.is_none()
    }
}

/// A change of rows, and the end of a sentence about it that begins with the table.
type Unlogged = (TableChange, String);

impl Statement {
    pub fn new(sql: &str, database: &str, is_strict: bool) -> Self {
        Self { tokens: tokens(sql), database: database.to_owned(), is_strict, has_backslash: sql.contains('\\') }
    }

    /// Fails if the table's rows may have changed.
    pub fn check(&self, table: &Captured<'_>) -> Result<Altered, Unlogged> {
        let Some((verb, rest)) = self.tokens.split_first() else { return Ok(Altered::default()) };
        let is_first_of = |tokens: &[Token]| self.name(tokens).is_some_and(|(database, name, _)| table.is_named(database, name));
        let is_start = |at: &usize| *at == 0 || rest[at - 1] != Mark('.');
        let is_mentioned = || (0..rest.len()).filter(is_start).any(|at| is_first_of(&rest[at..]));
        let is_about = |kind| rest.first().is_some_and(|token| token.is(kind));
        let names = after(rest.get(1..).unwrap_or_default(), "if|exists");

        let (change, why) = match verb {
            _ if verb.is("truncate") && is_first_of(after(rest, "table")) => (Truncated, "was truncated"),
            _ if verb.is("drop") && is_about("table|tables") && clauses(names).any(is_first_of) => (Dropped, "was dropped"),
            _ if verb.is("rename") && is_about("table|tables") && is_mentioned() => {
                (if clauses(names).any(|pair| self.swaps_in_copy(pair, table)) { Rewritten } else { Dropped }, "was renamed")
            }
            _ if verb.is("drop") && is_about("database|schema") => match names.first().and_then(Token::name) {
                Some(database) if table.is_named(database, table.table) => (Dropped, "was dropped with its database"),
                _ => return Ok(Altered::default()),
            },
            _ if verb.is("update|delete|load|with") && is_mentioned()
                || verb.is("insert|replace") && is_first_of(after(rest, "low_priority|high_priority|delayed|ignore|into")) =>
            {
                (Rewritten, "may have been changed by a session whose binlog_format is not ROW")
            }
            _ if verb.is("alter") && is_about("table") => match self.name(names) {
                Some((database, name, changes)) if table.is_named(database, name) => {
                    let types = clauses(changes).filter_map(|clause| self.check_clause(clause, table).transpose());
                    return Ok(Altered { types: types.collect::<Result<_, _>>()?, lists: table.offset.lists.after(changes)? });
                }
                _ if names.iter().any(|token| token.is("exchange")) && is_mentioned() => {
                    (Truncated, "was exchanged with a partition")
                }
                _ => return Ok(Altered::default()),
            },
            _ => return Ok(Altered::default()),
        };
        Err((change, why.to_owned()))
    }

    /// Whether `old TO new` gives the table's name to the altered copy that gh-ost or pt-online-schema-change has made of it.
    fn swaps_in_copy(&self, pair: &[Token], table: &Captured<'_>) -> bool {
        let Some((_, old, [_to, new @ ..])) = self.name(pair) else { return false };
        let Some((_, new, _)) = self.name(new).filter(|(database, new, _)| table.is_named(database, new)) else { return false };
        let prefix = ["_gho", "_new"].iter().find_map(|suffix| old.strip_suffix(suffix)?.strip_suffix(new));
        prefix.is_some_and(|prefix| !prefix.is_empty() && prefix.bytes().all(|byte| byte == b'_'))
    }

    /// A database, a table, and what follows them.
    fn name<'a>(&'a self, tokens: &'a [Token]) -> Option<(&'a str, &'a str, &'a [Token])> {
        match tokens {
            [database, Mark('.'), table, rest @ ..] => Some((database.name()?, table.name()?, rest)),
            [table, rest @ ..] => Some((&self.database, table.name()?, rest)),
            [] => None,
        }
    }

    fn check_clause(&self, clause: &[Token], table: &Captured<'_>) -> Result<Option<(String, String)>, Unlogged> {
        let [verb, object, ..] = clause else { return Ok(None) };
        let has = |keyword| clause.iter().any(|token| token.is(keyword));
        let why = match verb {
            _ if verb.is("add") && cascades(clause) && !table.allows_cascades => "has got a foreign key that changes its rows",
            _ if verb.is("drop|truncate|exchange") && object.is("partition") => {
                return Err((Truncated, "has lost a partition".to_owned()));
            }
            _ if verb.is("discard|import") => "has got another tablespace",
            _ if verb.is("rename") && !object.is("column|index|key") => return Err((Dropped, "was renamed".to_owned())),
            _ if !verb.is("add|drop|rename|modify|change|alter|order") && sets_other_engine(clause) => "has got another engine",
            _ if verb.is("convert") && !self.is_strict => "was converted without a strict sql_mode",
            _ if !verb.is("drop|rename|modify|change") || object.is("index|key|primary|foreign|check|constraint") => {
                return Ok(None);
            }
            _ => {
                let [column, rest @ ..] = after(&clause[1..], "column") else { return Ok(None) };
                let lower = |token: &Token| token.name().unwrap_or_default().to_lowercase();
                let Some((name, old)) = table.offset.types.get_key_value(&lower(column)) else { return Ok(None) };

                let definition = match rest {
                    _ if verb.is("modify") => rest,
                    [same, definition @ ..] if verb.is("change") && lower(same) == *name => definition,
                    _ => return Err((Rewritten, format!("has lost its column '{name}'"))),
                };

                let new = Type::parse(definition);
                &match Type::parse(&tokens(old)).fits(&new) && !has("as") {
                    true if self.is_strict => return Ok(Some((name.clone(), new.to_string()))),
                    true => format!("had its column '{name}' altered without a strict sql_mode"),
                    false => format!("had its column '{name}' altered from {old} to {new}, which may have changed values"),
                }
            }
        };
        Err((Rewritten, why.to_owned()))
    }
}

struct Type {
    name: String,
    arguments: Vec<String>,
    is_auto_increment: bool,
}

impl std::fmt::Display for Type {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let is_number = |text: &str| text.parse::<u32>().is_ok();
        let quoted = self.arguments.iter().map(|text| if is_number(text) { text.clone() } else { crate::client::literal(text) });
        match Vec::from_iter(quoted).join(",") {
            arguments if arguments.is_empty() => f.write_str(&self.name),
            arguments => write!(f, "{}({arguments})", self.name),
        }?;
        f.write_str(if self.is_auto_increment { " auto_increment" } else { "" })
    }
}

impl Type {
    fn parse(tokens: &[Token]) -> Self {
        let inside = if let [_, Mark('('), rest @ ..] = tokens { rest } else { &[] };
        let text = |token: &Token| if let Word(text) | Name(text) | Text(text) = token { Some(text.clone()) } else { None };
        let arguments = inside.iter().take_while(|token| **token != Mark(')')).filter_map(text).collect();
        Self {
            name: tokens.first().and_then(Token::name).unwrap_or_default().to_lowercase(),
            arguments,
            is_auto_increment: tokens.iter().any(|token| token.is("auto_increment")),
        }
    }

    fn family(&self) -> &str {
        match self.name.as_str() {
            "tinyint" | "smallint" | "mediumint" | "integer" | "bigint" | "bool" | "boolean" => "int",
            "varchar" | "tinytext" | "mediumtext" | "longtext" => "text",
            "varbinary" | "tinyblob" | "mediumblob" | "longblob" => "blob",
            "numeric" | "dec" => "decimal",
            other => other,
        }
    }

    /// How many letters a text type always holds, and how many at most.
    fn letters(&self) -> (u64, u64) {
        let bytes = |bits: u32| ((1 << bits) / 4 - 1, 1 << bits);
        match self.name.as_str() {
            "tinytext" => bytes(8),
            "text" => bytes(16),
            "mediumtext" => bytes(24),
            "longtext" => bytes(32),
            _ => self.arguments.first().and_then(|length| length.parse().ok()).map_or((0, u64::MAX), |length| (length, length)),
        }
    }

    /// Whether a strict conversion to `new` leaves each value as it is.
    fn fits(&self, new: &Self) -> bool {
        match (self.family(), new.family()) {
            // Rows with 0 or NULL would be numbered.
            _ if new.is_auto_increment && !self.is_auto_increment => false,
            ("int", "int") | ("blob", "blob") | ("char", "char") | ("char" | "enum" | "set", "text") => true,
            // Trailing blanks are cut in any mode.
            ("text", "text") => new.letters().0 >= self.letters().1 || new.name == self.name && new.arguments == self.arguments,
            ("decimal", "decimal") => {
                self.arguments.get(1).map_or("0", String::as_str) == new.arguments.get(1).map_or("0", String::as_str)
            }
            ("enum", "enum") | ("set", "set") => new.arguments.starts_with(&self.arguments),
            (old, other) => old == other && self.arguments == new.arguments,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(sql: &str) -> Result<Altered, Unlogged> {
        let types = [("n", "int"), ("s", "varchar(9)"), ("d", "decimal(9,2)"), ("e", "enum('a','b''')"), ("c", "datetime(3)")];
        let types = types.map(|(name, kind)| (name.to_owned(), kind.to_owned())).into();
        let offset = &TableOffset { types, ..TableOffset::default() };
        let table = Captured { database: "shop", table: "t", ignores_case: false, allows_cascades: false, offset };
        Statement::new(sql, "shop", true).check(&table)
    }

    #[test]
    fn only_the_copy_of_a_migration_tool_continues_a_table() {
        for (renames, change) in [
            ("`shop`.`t` to `shop`.`_t_del`, `shop`.`_t_gho` to `shop`.`t`", Rewritten),
            ("t TO _t_old, __t_new TO t", Rewritten),
            ("t TO t_old, t_new TO t", Dropped),
            ("t TO old, _at_gho TO t", Dropped),
            ("t TO old, _t_gho TO other.t", Dropped),
        ] {
            let found = check(&format!("rename /* tool */ table {renames}"));
            assert_eq!(found.err().map(|(change, _)| change), Some(change), "{renames}");
        }
    }

    #[test]
    fn only_statements_that_may_change_rows_are_refused() {
        for sql in [
            "TRUNCATE other.t",
            "truncate T",
            "DROP TABLE `t2`, other.t /* t */",
            "DROP DATABASE shop2",
            "RENAME TABLE other.t TO other.u",
            "CREATE TABLE u LIKE t",
            "INSERT INTO u VALUES ('t')",
            "REPLACE INTO checksums SELECT count(*) FROM t",
            "ALTER TABLE u DROP n",
            "ALTER TABLE t ADD x INT DEFAULT 7 COMMENT 'x, DROP n', ADD INDEX (n, s), DROP INDEX n, DROP y, ALGORITHM=COPY",
            "ALTER TABLE t MODIFY N BIGINT, CHANGE COLUMN s `S` TEXT, MODIFY d DECIMAL(20, 2), MODIFY e ENUM('a', 'b\\'', 'c')",
            "ALTER TABLE t ALTER n SET DEFAULT 1, RENAME INDEX n TO m, ENGINE = InnoDB",
            "ALTER TABLE t ADD engine INT, COMMENT 'engine' ENGINE 'InnoDB' ROW_FORMAT = DYNAMIC",
        ] {
            assert!(check(sql).is_ok(), "{sql}: {:?}", check(sql));
        }

        for (sql, why) in [
            ("/* app */ truncate table `shop`.`t`", "truncated"),
            ("/*!40000 DROP TABLE IF EXISTS u, t */", "dropped"),
            ("-- why\nDROP SCHEMA IF EXISTS shop", "database"),
            ("RENAME TABLE t TO _t_del, _t_gho TO t", "renamed"),
            ("ALTER TABLE t RENAME u", "renamed"),
            ("ALTER TABLE t COMMENT = 'x' ENGINE = MyISAM", "another engine"),
            ("INSERT IGNORE INTO t VALUES (1)", "binlog_format"),
            ("ALTER TABLE t MODIFY s VARCHAR(8)", "to varchar(8)"),
            ("ALTER TABLE t MODIFY n INT AUTO_INCREMENT", "to int auto_increment"),
            ("UPDATE LOW_PRIORITY shop.t SET n = 1", "binlog_format"),
            ("ALTER TABLE t ADD x DECIMAL(3, 1), DROP COLUMN `n`", "lost its column 'n'"),
            ("ALTER TABLE t CHANGE n m INT", "lost its column 'n'"),
            ("ALTER TABLE t RENAME COLUMN n TO m", "lost its column 'n'"),
            ("ALTER TABLE t MODIFY d DECIMAL(9, 1)", "to decimal(9,1)"),
            ("ALTER TABLE t MODIFY c DATETIME", "from datetime(3)"),
            ("ALTER TABLE t MODIFY e ENUM('A', 'b''')", "column 'e'"),
            ("ALTER TABLE t MODIFY n INT AS (1) STORED", "column 'n'"),
            ("ALTER TABLE t DROP PARTITION p0, p1", "partition"),
            ("ALTER TABLE u EXCHANGE PARTITION p0 WITH TABLE t", "exchanged"),
            ("ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES u (id) ON DELETE SET NULL", "foreign key"),
        ] {
            assert!(check(sql).is_err_and(|(_, found)| found.contains(why)), "{sql}: {:?}", check(sql));
            for (end, _) in sql.char_indices() {
                _ = check(&sql[..end]);
            }
        }
    }
}

//! Recognizes the statements that remove rows without logging them.

/// Whether `sql` empties or drops a table, a partition or a database.
pub fn removes_rows(sql: &str) -> bool {
    let sql = after_comments(sql).to_ascii_uppercase();
    let words = Vec::from_iter(sql.split(|c: char| c.is_whitespace() || c == '`').filter(|word| !word.is_empty()));
    match words[..] {
        ["TRUNCATE", ..] | ["DROP", "TABLE" | "TABLES" | "DATABASE" | "SCHEMA", ..] => true,
        ["ALTER", ..] => words.windows(2).any(|pair| matches!(pair, ["DROP" | "TRUNCATE" | "EXCHANGE", "PARTITION"])),
        _ => false,
    }
}

/// Clients such as DBeaver put a comment before each statement.
fn after_comments(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_start();
        let end = match sql.as_bytes() {
            [b'/', b'*', ..] => "*/",
            [b'-', b'-', ..] | [b'#', ..] => "\n",
            _ => return sql,
        };
        sql = sql.split_once(end).map_or("", |(_, rest)| rest);
    }
}

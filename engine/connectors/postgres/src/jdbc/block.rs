//! Changes as the text of `COPY`, and the statements that apply them.
//!
//! A block begins with a line that describes it, so a changed job can apply what the old one left in its outbox.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic};

use crate::connection::{Connection, list, literal};
use crate::fault::PgResult;
use crate::values::Printer;

/// A block ends with the row that passes this size.
pub const BLOCK_BYTES: usize = 4 << 20;
/// The storage format version.
const LAYOUT: u32 = 1;

/// Names are quoted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Target {
    pub table: String,
    pub columns: Vec<String>,
    /// Empty: rows are only inserted.
    pub key: Vec<String>,
    /// The key columns whose equal values may differ in spelling, as with `citext`. When a key changes its spelling, the job
    /// deletes one and inserts the other, in any order. So an upsert stores its spelling, and a delete applies only to its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spelled: Vec<String>,
}

impl Target {
    /// The expressions that tell the job's keys apart.
    pub fn exact_key(&self) -> String {
        list(self.key.iter().cloned().chain(self.spelled.iter().map(|name| format!("({name}::text COLLATE \"C\")"))))
    }

    /// The clause that makes an `INSERT` an upsert; empty without a key.
    pub fn on_conflict(&self) -> String {
        if self.key.is_empty() {
            return String::new();
        }
        let changed = self.columns.iter().filter(|name| !self.key.contains(name) || self.spelled.contains(name));
        let set = list(changed.map(|name| format!("{name} = excluded.{name}")));
        let action = if set.is_empty() { "NOTHING".to_owned() } else { format!("UPDATE SET {set}") };
        format!("ON CONFLICT ({}) DO {action}", self.key.join(", "))
    }
}

#[derive(Serialize, Deserialize)]
pub struct Head {
    layout: u32,
    pub target: Target,
    has_deletions: bool,
}

impl Head {
    /// Whether a line is a deletion, and its values.
    pub fn change<'a>(&self, line: &'a str) -> (bool, &'a str) {
        if self.target.key.is_empty() {
            return (false, line);
        }
        let mut parts = line.splitn(3, '\t');
        (parts.nth(1) == Some("1"), parts.next().unwrap_or_default())
    }
}

/// A line for each change. With a key it begins with the change's number, and whether it is a deletion.
pub struct Block {
    head: Head,
    lines: String,
    pub rows: u64,
}

impl Block {
    pub fn new(target: Target) -> Self {
        Self { head: Head { layout: LAYOUT, target, has_deletions: false }, lines: String::new(), rows: 0 }
    }

    pub fn is_full(&self) -> bool {
        self.lines.len() >= BLOCK_BYTES
    }

    pub fn push(&mut self, columns: &[Printer], row: usize, is_deletion: bool) {
        if !self.head.target.key.is_empty() {
            let _infallible = write!(self.lines, "{}\t{}\t", self.rows, u8::from(is_deletion));
        }

        for column in columns {
            column.print_for_copy(row, &mut self.lines);
            self.lines.push('\t');
        }

        self.lines.pop();
        self.lines.push('\n');
        self.head.has_deletions |= is_deletion;
        self.rows += 1;
    }

    /// Takes the block's bytes, leaving it empty.
    pub fn take(&mut self) -> Vec<u8> {
        let bytes = format!("{}\n{}", serde_json::json!(self.head), self.lines).into_bytes();
        self.lines.clear();
        self.rows = 0;
        self.head.has_deletions = false;
        bytes
    }
}

/// The head and the lines of a block.
pub fn read(block: &[u8]) -> PgResult<(Head, &[u8])> {
    let mut parts = block.splitn(2, |byte| *byte == b'\n');
    let head = parts.next().and_then(|head| serde_json::from_slice::<Head>(head).ok()).filter(|head| head.layout == LAYOUT);
    let (Some(head), Some(lines)) = (head, parts.next()) else {
        return Err(Diagnostic::new(Code::CheckpointDamaged, "the outbox holds rows for PostgreSQL in an unknown format").into());
    };
    Ok((head, lines))
}

/// `COPY` refuses tables with row-level security, and views that have no `INSTEAD OF INSERT` trigger.
fn accepts_copy(connection: &mut Connection, table: &str) -> PgResult<bool> {
    connection.value(&format!(
        "SELECT (NOT row_security_active(oid) AND (relkind <> 'v' \
           OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgtype & 68 = 68)))::text \
         FROM pg_class c WHERE oid = {}::regclass",
        literal(table)
    ))
}

/// Applies lines of a block, inside a transaction: deletes, then upserts. See [`super::ordered`] for tables where order matters.
pub fn apply(connection: &mut Connection, Head { target, has_deletions, .. }: &Head, lines: &[u8]) -> PgResult<()> {
    let table = &target.table;
    let columns = target.columns.join(", ");
    let key = target.key.join(", ");
    if key.is_empty() && accepts_copy(connection, table)? {
        return connection.copy(&format!("COPY {table} ({columns}) FROM STDIN"), lines);
    }

    let mut hasher = DefaultHasher::new();
    target.hash(&mut hasher);
    let stage = format!("pg_temp.tiderace_block_{:x}", hasher.finish());
    let prefix = if key.is_empty() { "" } else { "0 AS tiderace_number, false AS tiderace_deletes," };

    // It copies the target's column types, which can't change until the commit.
    let create = format!(
        "CREATE TEMPORARY TABLE IF NOT EXISTS {stage} ON COMMIT DROP AS SELECT {prefix} {columns} FROM {table} WITH NO DATA"
    );
    connection.copy(&format!("{create}; COPY {stage} FROM STDIN"), lines)?;
    if key.is_empty() {
        return connection
            .execute(&format!("INSERT INTO {table} ({columns}) OVERRIDING SYSTEM VALUE TABLE {stage}; TRUNCATE {stage}"));
    }

    let exact = target.exact_key();
    let mut last = format!("(SELECT DISTINCT ON ({exact}) * FROM {stage} ORDER BY {exact}, tiderace_number DESC) s");
    if *has_deletions {
        // The staging table has no statistics: without the settings the planner may scan the whole table for a few keys.
        connection.execute(&format!(
            "SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off; \
             DELETE FROM {table} WHERE ({exact}) IN (SELECT {exact} FROM {last} WHERE tiderace_deletes); \
             SET LOCAL enable_hashjoin TO DEFAULT; SET LOCAL enable_mergejoin TO DEFAULT"
        ))?;
    }

    if !target.spelled.is_empty() {
        last = format!(
            "(SELECT DISTINCT ON ({key}) * FROM {last} WHERE NOT tiderace_deletes ORDER BY {key}, tiderace_number DESC) s"
        );
    }

    connection.execute(&format!(
        "INSERT INTO {table} ({columns}) OVERRIDING SYSTEM VALUE SELECT {columns} FROM {last} WHERE NOT tiderace_deletes {}; \
         TRUNCATE {stage}",
        target.on_conflict()
    ))
}

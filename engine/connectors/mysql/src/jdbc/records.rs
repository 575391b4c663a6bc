//! The commit table, in which sinks keep their records. They change in the transactions that write rows.

use std::str::FromStr;

use tiderace_base::error::{Code, Diagnostic};

use super::target::check_engine;
use super::url::TableName;
use crate::client::{Attempt, Connection, Fault, literal};

const COLUMNS: &str = "job VARBINARY(255), name VARBINARY(1024), kind VARBINARY(16), value VARBINARY(255) NOT NULL, \
    PRIMARY KEY (job, name, kind)";

pub fn exists(connection: &mut Connection, table: &TableName) -> Attempt<bool> {
    Ok(!connection.rows::<1>(&format!("SELECT 1 FROM information_schema.tables WHERE {}", table.condition()))?.is_empty())
}

/// Needs no privilege if the table exists. Never call it inside a transaction, which it would commit.
pub fn create(connection: &mut Connection, table: &TableName) -> Attempt<()> {
    if !exists(connection, table)? {
        let create = format!("CREATE TABLE IF NOT EXISTS {table} ({COLUMNS}) ENGINE = InnoDB");
        connection.execute(&create).map_err(|fault| match fault {
            Fault::Denied(_) => {
                let message = format!("permission denied to create table {table}, in which the sink records its commits");
                let hint = format!("run {create}, and grant SELECT, INSERT, UPDATE on it");
                Diagnostic::new(Code::DatabaseRefused, message).hint(hint).into()
            }
            other => other,
        })?;
    }

    check_engine(connection, table).map(drop)
}

/// A row of the commit table. Its value is a list of words.
pub struct CommitRecord {
    table: String,
    /// The key, as literals.
    id: String,
}

impl std::fmt::Display for CommitRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "({}) in {}", self.id, self.table)
    }
}

impl CommitRecord {
    pub fn new(table: &TableName, job: &str, name: &str, kind: &str) -> Self {
        Self { table: table.to_string(), id: [job, name, kind].map(literal).join(", ") }
    }

    /// The record of the job that writes `target`.
    pub fn of_writer(table: &TableName, target: &TableName) -> Self {
        Self::new(table, "", &target.to_string(), "writer")
    }

    /// Reads it without waiting for a lock.
    pub fn peek<T: FromStr, const N: usize>(&self, connection: &mut Connection) -> Attempt<Option<[T; N]>> {
        self.read(connection, "")
    }

    /// Reads it, and locks it until the transaction ends.
    pub fn lock<T: FromStr, const N: usize>(&self, connection: &mut Connection) -> Attempt<Option<[T; N]>> {
        self.read(connection, "FOR UPDATE")
    }

    fn read<T: FromStr, const N: usize>(&self, connection: &mut Connection, locking: &str) -> Attempt<Option<[T; N]>> {
        let query = format!("SELECT value FROM {} WHERE (job, name, kind) = ({}) {locking}", self.table, self.id);
        let Some([value]) = connection.rows(&query)?.pop() else { return Ok(None) };
        let words = value.split(' ').map(|word| word.parse().ok()).collect::<Option<Vec<T>>>();
        let damaged = || Diagnostic::new(Code::CommitMismatch, format!("the row {self} has an invalid value")).into();
        words.and_then(|words| words.try_into().ok()).map(Some).ok_or_else(damaged)
    }

    /// Stores `value` in a row that was missing, or `otherwise` if another session has been first.
    pub fn create(&self, connection: &mut Connection, value: &str, otherwise: &str) -> Attempt<()> {
        let Self { table, id } = self;
        let [value, otherwise] = [value, otherwise].map(literal);
        connection.execute(&format!(
            "INSERT INTO {table} (job, name, kind, value) VALUES ({id}, {value}) ON DUPLICATE KEY UPDATE value = {otherwise}"
        ))
    }

    pub fn store(&self, connection: &mut Connection, value: &str) -> Attempt<()> {
        self.create(connection, value, value)
    }
}

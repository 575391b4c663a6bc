//! Rows that the database refuses. Its errors don't identify the row, so a block is bisected under savepoints until one is left.

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Options;
use tiderace_connect::connect::jdbc::DEAD_LETTER_TABLE;
use tiderace_connect::connect::table_options::ON_ERROR;

use super::block::{self, Head};
use crate::catalog::full_name;
use crate::connection::{Connection, literal};
use crate::fault::{Fault, PgResult};

/// The policy for refused rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusals {
    Fail,
    Skip,
    /// They go to this table of the same database, in the same transaction.
    Keep(String),
}

/// Whether an SQLSTATE is about a value or a constraint.
fn is_of_row(state: &str) -> bool {
    state.starts_with("22") || state.starts_with("23")
}

/// Adds a hint to an error caused by a row.
pub fn advised(fault: Fault, diagnose: impl FnOnce(Fault) -> Diagnostic) -> Diagnostic {
    if !matches!(&fault, Fault::Refused { state, .. } if is_of_row(state)) {
        return diagnose(fault);
    }
    diagnose(fault).hint(format!(
        "alter the table so that it accepts the row, or set '{DEAD_LETTER_TABLE}' = 'refused' to store such rows in the database"
    ))
}

/// Runs statements under a savepoint. If the server refuses a row, undoes them and returns its SQLSTATE and message.
pub fn try_part(
    connection: &mut Connection,
    part: impl FnOnce(&mut Connection) -> PgResult<()>,
) -> PgResult<Option<(String, String)>> {
    connection.execute("SAVEPOINT part")?;
    match part(connection) {
        Err(Fault::Refused { state, message }) if is_of_row(&state) => {
            connection.until(b'Z')?;
            connection.execute("ROLLBACK TO part; RELEASE part").map(|()| Some((state, message)))
        }
        other => other.and_then(|()| connection.execute("RELEASE part")).map(|()| None),
    }
}

/// The message of a dead letter.
pub fn refusal(state: &str, message: &str) -> String {
    format!("{message} (SQLSTATE {state})")
}

/// Sends some lines of a block.
type SendLines<'a> = dyn Fn(&mut Connection, &[u8]) -> PgResult<()> + 'a;

impl Refusals {
    pub fn read(options: &Options) -> Result<Self> {
        match (options.text(DEAD_LETTER_TABLE), options.text(ON_ERROR)) {
            (Some(""), _) => Err(options.invalid(DEAD_LETTER_TABLE, "must name a table")),
            (Some(table), _) => Ok(Self::Keep(table.to_owned())),
            (None, Some(word)) if word.trim().eq_ignore_ascii_case("skip") => Ok(Self::Skip),
            (None, _) => Ok(Self::Fail),
        }
    }

    /// Returns the policy with its table's name quoted; creates that table if it is missing, and checks write permission.
    pub fn open(&self, connection: &mut Connection) -> PgResult<Self> {
        let Self::Keep(name) = self else { return Ok(self.clone()) };
        let table: String = connection
            .value(&format!("SELECT string_agg(quote_ident(part), '.') FROM unnest(parse_ident({})) part", literal(name)))?;
        if connection.value::<String>(&format!("SELECT to_regclass({})", literal(&table)))?.is_empty() {
            connection.execute(&format!(
                "SELECT pg_advisory_xact_lock(hashtext('tiderace_commits')); \
                 CREATE TABLE IF NOT EXISTS {table} (at timestamptz DEFAULT now(), origin text, code text, message text, raw text)"
            ))?;
        }

        connection.execute(&format!("INSERT INTO {table} (origin, code, message, raw) SELECT '', '', '', '' WHERE false"))?;
        full_name(connection, &table).map(Self::Keep)
    }

    /// Applies the bytes of a block, inside a transaction; returns how many rows were refused.
    pub fn apply(&self, connection: &mut Connection, bytes: &[u8]) -> PgResult<u64> {
        let (head, lines) = block::read(bytes)?;
        self.check_at_once(connection)?;
        self.sift(connection, &head, lines, &|connection, lines| block::apply(connection, &head, lines))
    }

    /// Unless a refusal fails the job: a deferred constraint would fail at commit, too late to roll back a single row.
    pub fn check_at_once(&self, connection: &mut Connection) -> PgResult<()> {
        if *self == Self::Fail { Ok(()) } else { connection.execute("SET CONSTRAINTS ALL IMMEDIATE") }
    }

    /// Sends lines; returns how many were refused.
    pub fn sift(&self, connection: &mut Connection, head: &Head, lines: &[u8], send: &SendLines<'_>) -> PgResult<u64> {
        if *self == Self::Fail {
            return send(connection, lines).map(|()| 0);
        }
        let Some((state, message)) = try_part(connection, |connection| send(connection, lines))? else { return Ok(0) };

        let each = lines.split_inclusive(|byte| *byte == b'\n');
        let half: usize = each.clone().take(each.count() / 2).map(<[u8]>::len).sum();
        if half > 0 {
            return Ok(self.sift(connection, head, &lines[..half], send)? + self.sift(connection, head, &lines[half..], send)?);
        }

        let line = String::from_utf8_lossy(lines).replace('\0', r"\000");
        let (is_deletion, values) = head.change(line.trim_end_matches('\n'));
        self.keep(connection, &head.target.table, is_deletion, &refusal(&state, &message), values).map(|()| 1)
    }

    /// Writes a dead letter, if the policy keeps them. `values` is `COPY` text.
    pub fn keep(
        &self,
        connection: &mut Connection,
        origin: &str,
        is_deletion: bool,
        message: &str,
        values: &str,
    ) -> PgResult<()> {
        let Self::Keep(table) = self else { return Ok(()) };
        let message = if is_deletion { format!("deletion: {message}") } else { message.to_owned() };
        let code = Code::DatabaseRefused.to_string();
        let values = [origin, code.as_str(), message.as_str(), values].map(literal).join(", ");
        connection.execute(&format!("INSERT INTO {table} (origin, code, message, raw) VALUES ({values})"))
    }
}

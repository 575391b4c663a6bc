//! Rows that the database refuses. Its errors don't identify the row, so a block is bisected under savepoints until one is left.

use std::ops::Range;
use std::sync::Arc;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::jdbc::DEAD_LETTER_TABLE;
use tiderace_connect::connect::refusals::{self, Policy, Refusals, Refused};
use tiderace_connect::connect::{Options, Rejected, is_loss_of_rows};

use super::block::{self, Head};
use crate::catalog::full_name;
use crate::connection::{Connection, literal};
use crate::fault::{Fault, PgResult};

/// What becomes of refused rows.
#[derive(Clone, Debug, Default)]
pub struct Handling {
    pub rule: Arc<Refusals>,
    /// They also go to this table of the same database, in the same transaction.
    table: Option<String>,
}

/// Whether an error is about a value or a constraint, or is a trigger's `RAISE EXCEPTION`.
pub fn is_of_row(state: &str, message: &str) -> bool {
    // A database that refuses all writes for a wraparound has the same state.
    let is_too_large = state == "54000" && (message.contains("index row") || message.contains("row is too big"));
    state.starts_with("22") || state.starts_with("23") || state == "P0001" || is_too_large
}

/// Whether an error of a statement on one table is about a row, or that table's definition or privileges.
fn is_of_table(state: &str, message: &str) -> bool {
    is_of_row(state, message) || ["0A", "42", "44", "55000", "P0"].iter().any(|class| state.starts_with(class))
}

/// Adds a hint to an error caused by a row.
pub fn advised(fault: Fault, diagnose: impl FnOnce(Fault) -> Diagnostic) -> Diagnostic {
    if !matches!(&fault, Fault::Refused { state, message } if is_of_row(state, message)) {
        return diagnose(fault);
    }
    diagnose(fault).hint(format!(
        "alter the table so that it accepts the row, or set '{DEAD_LETTER_TABLE}' = 'refused' to store such rows in the database; \
         or, {}",
        refusals::HINT
    ))
}

/// Runs statements under a savepoint. If the server refuses a row, undoes them and returns its SQLSTATE and message.
pub fn try_part(
    connection: &mut Connection,
    part: impl FnOnce(&mut Connection) -> PgResult<()>,
) -> PgResult<Option<(String, String)>> {
    connection.execute("SAVEPOINT part")?;
    match part(connection) {
        Err(Fault::Refused { state, message }) if is_of_row(&state, &message) => {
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

impl Handling {
    pub fn read(options: &Options) -> Result<Self> {
        match options.text(DEAD_LETTER_TABLE) {
            Some("") => Err(options.invalid(DEAD_LETTER_TABLE, "must name a table")),
            // For the job, such rows are skipped.
            Some(table) => Ok(Self { rule: Arc::new(Refusals::new(Policy::Skip)), table: Some(table.to_owned()) }),
            None => Ok(Self { rule: Arc::new(Refusals::new(Policy::of(options))), table: None }),
        }
    }

    /// Returns it with its table's name quoted; creates that table if it is missing, and checks write permission.
    pub fn open(&self, connection: &mut Connection) -> PgResult<Self> {
        let Some(name) = &self.table else { return Ok(self.clone()) };
        let table: String = connection
            .value(&format!("SELECT string_agg(quote_ident(part), '.') FROM unnest(parse_ident({})) part", literal(name)))?;
        if connection.value::<String>(&format!("SELECT to_regclass({})", literal(&table)))?.is_empty() {
            connection.execute(&format!(
                "SELECT pg_advisory_xact_lock(hashtext('tiderace_commits')); \
                 CREATE TABLE IF NOT EXISTS {table} (at timestamptz DEFAULT now(), origin text, code text, message text, raw text)"
            ))?;
        }

        connection.execute(&format!("INSERT INTO {table} (origin, code, message, raw) SELECT '', '', '', '' WHERE false"))?;
        Ok(Self { table: Some(full_name(connection, &table)?), rule: self.rule.clone() })
    }

    /// Call it before failing on a statement about the sink's table. A copy goes on without that table if the cause is its own.
    pub fn note_fault(&self, fault: &Fault) {
        match fault {
            Fault::Refused { state, message } if is_of_table(state, message) => self.rule.refuse_table(&refusal(state, message)),
            Fault::Job(error) if is_loss_of_rows(error) => self.rule.refuse_table(&error.message),
            _ => {}
        }
    }

    /// Applies the bytes of a block, inside a transaction.
    pub fn apply(&self, connection: &mut Connection, bytes: &[u8]) -> PgResult<Refused> {
        let (head, lines) = block::read(bytes)?;
        self.check_at_once(connection)?;
        self.sift(connection, &head, lines, &|connection, lines| block::apply(connection, &head, lines))
    }

    /// Unless a refusal fails the job: a deferred constraint would fail at commit, too late to roll back a single row.
    pub fn check_at_once(&self, connection: &mut Connection) -> PgResult<()> {
        if self.rule.policy.is_lenient() { connection.execute("SET CONSTRAINTS ALL IMMEDIATE") } else { Ok(()) }
    }

    /// Sends lines, and returns those that were refused.
    pub fn sift(&self, connection: &mut Connection, head: &Head, lines: &[u8], send: &SendLines<'_>) -> PgResult<Refused> {
        let mut refused = Refused::new(self.rule.policy);
        if self.rule.policy.is_lenient() {
            let lines = Lines::new(lines);
            let found = refusals::sift(lines.count(), |rows| try_part(connection, |connection| send(connection, lines.of(rows))));
            for (row, (state, message)) in found.collect::<PgResult<Vec<_>>>()? {
                refused.add(self.keep(connection, lines.change(head, row), &refusal(&state, &message))?)?;
            }
            return Ok(refused);
        }

        let sent = send(connection, lines);
        if let Err(Fault::Refused { state, message }) = &sent
            && is_of_row(state, message)
            && let Ok(Some(row)) = first_refused(connection, head, &Lines::new(lines))
        {
            self.rule.note_cause(&refusal(state, message), row);
        }
        sent.map(|()| refused)
    }

    /// Describes a refused row, and writes it to the table for such rows, if there is one.
    pub fn keep(&self, connection: &mut Connection, change: Change, message: &str) -> PgResult<Rejected> {
        let Change { origin, is_deletion, values } = &change;
        if let Some(table) = &self.table {
            let message = if *is_deletion { format!("deletion: {message}") } else { message.to_owned() };
            let values = [origin, &Code::DatabaseRefused.to_string(), &message, values].map(|text| literal(text)).join(", ");
            connection.execute(&format!("INSERT INTO {table} (origin, code, message, raw) VALUES ({values})"))?;
        }

        let what = if *is_deletion { "the deletion of a row" } else { "a row" };
        let message = format!("PostgreSQL has refused {what} of {origin}: {message}");
        Ok(change.rejected(message))
    }
}

/// Finds the row that has failed a transaction. Savepoints would slow down every block, so the search runs in a second transaction,
/// which is never committed.
fn first_refused(connection: &mut Connection, head: &Head, lines: &Lines<'_>) -> PgResult<Option<Rejected>> {
    connection.until(b'Z')?;
    connection.execute("ROLLBACK; BEGIN")?;

    let send = |rows| try_part(connection, |connection| block::apply(connection, head, lines.of(rows)));
    let found = refusals::sift(lines.count(), send).next().transpose()?;
    Ok(found.map(|(row, (state, message))| lines.change(head, row).rejected(refusal(&state, &message))))
}

/// A refused change of the table `origin`.
pub struct Change {
    pub origin: String,
    pub is_deletion: bool,
    /// As `COPY` text.
    pub values: String,
}

impl Change {
    pub fn rejected(self, message: String) -> Rejected {
        Rejected { code: Code::DatabaseRefused, message, origin: self.origin, position: None, raw: self.values }
    }
}

/// The lines of a block, by number.
struct Lines<'a> {
    text: &'a [u8],
    /// With the end of the last line.
    starts: Vec<usize>,
}

impl<'a> Lines<'a> {
    fn new(text: &'a [u8]) -> Self {
        let ends = text.iter().enumerate().filter(|(_, byte)| **byte == b'\n').map(|(at, _)| at + 1);
        Self { text, starts: Vec::from_iter([0].into_iter().chain(ends)) }
    }

    fn count(&self) -> usize {
        self.starts.len() - 1
    }

    fn of(&self, rows: Range<usize>) -> &'a [u8] {
        &self.text[self.starts[rows.start]..self.starts[rows.end]]
    }

    fn change(&self, head: &Head, row: usize) -> Change {
        let line = String::from_utf8_lossy(self.of(row..row + 1)).replace('\0', r"\000");
        let (is_deletion, values) = head.change(line.trim_end_matches('\n'));
        Change { origin: head.target.table.clone(), is_deletion, values: values.to_owned() }
    }
}

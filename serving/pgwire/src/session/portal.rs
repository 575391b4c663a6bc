//! Statements that are ready to run. As in PostgreSQL, a declared cursor is a named portal.

use std::sync::Arc;

use pgwire::messages::copy::{CopyDone, CopyOutResponse, MESSAGE_TYPE_BYTE_COPY_DATA};
use pgwire::messages::extendedquery::PortalSuspended;
use pgwire::messages::response::EmptyQueryResponse;

use super::Session;
use super::results::{BINARY_HEADER, BINARY_TRAILER, Output, Transfer};
use crate::cursor::Cursor;
use crate::error::{Error, Result};
use crate::limits::CURSORS_MAX;
use crate::sql::command::{Command, CopyFormat, Fetch, Source, Target};
use crate::values::rows::{Columns, Formats, copy_header};

pub(super) struct Portal {
    pub command: Arc<Command>,
    pub formats: Formats,
    pub lifetime: Lifetime,
    cursor: Option<Cursor>,
    /// It is the result of its `DECLARE`, not the statement.
    is_declared: bool,
    /// The rows that its `FETCH` has returned in earlier executions.
    fetched: usize,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Lifetime {
    Transaction,
    /// `WITH HOLD`, until its transaction commits.
    UnlessRolledBack,
    Session,
}

impl Portal {
    pub fn new(command: Arc<Command>, cursor: Option<Cursor>, formats: Formats) -> Self {
        Self { command, formats, lifetime: Lifetime::Transaction, cursor, is_declared: false, fetched: 0 }
    }
}

impl Session<'_> {
    pub(super) fn add_portal(&mut self, name: String, portal: Portal) -> Result<()> {
        if !name.is_empty() && self.portals.contains_key(&name) {
            return Err(Error::request("42P03", format!("cursor '{name}' already exists")));
        }
        if !name.is_empty() && self.portals.keys().filter(|name| !name.is_empty()).count() >= CURSORS_MAX {
            return Err(Error::limit(format!("the connection already has {CURSORS_MAX} cursors"), "CLOSE some"));
        }
        self.portals.insert(name, portal);
        Ok(())
    }

    /// A portal is taken out while it runs. So one that fails or is canceled is gone, and can't continue after a gap.
    pub(super) fn take_portal(&mut self, name: &str) -> Result<Portal> {
        self.portals.remove(name).ok_or_else(|| unknown_cursor(name))
    }

    pub(super) fn cursor(&self, name: &str) -> Option<&Cursor> {
        self.portals.get(name)?.cursor.as_ref()
    }

    pub(super) fn portal_columns(&self, portal: &Portal) -> Option<Columns> {
        let own = portal.cursor.as_ref().map(|cursor| &cursor.columns);
        if portal.is_declared { own.cloned() } else { self.result_columns(&portal.command, own) }
    }

    /// The columns that a command returns as rows. `own` are those of its source.
    pub(super) fn result_columns(&self, command: &Command, own: Option<&Columns>) -> Option<Columns> {
        match command {
            Command::Read(_, Target::Client) => own.cloned(),
            Command::Fetch(fetch) if !fetch.skips => Some(self.cursor(&fetch.cursor)?.columns.clone()),
            _ => None,
        }
    }

    pub(super) async fn run_portal(&mut self, portal: &mut Portal, rows_max: Option<usize>) -> Result<()> {
        match (&*portal.command.clone(), &mut portal.cursor) {
            (Command::Control(control), _) => self.control(control),
            (Command::Fetch(fetch), _) => self.fetch(fetch, portal, rows_max).await,
            (Command::Read(_, Target::Cursor { name, is_held }), _) if !portal.is_declared => {
                self.declare(name, *is_held, portal)
            }
            (Command::Read(_, Target::Copy(format)), Some(cursor)) => self.copy(cursor, *format).await,
            (Command::Read(source, _), Some(cursor)) => {
                let sent = Transfer { rows_max, ..self.transfer(Output::Rows, &portal.formats) }.run(cursor).await?;
                match source {
                    _ if !sent.is_complete => self.wire.send(PortalSuspended::new()),
                    Source::Show(_) | Source::Columns(_) => self.complete("SHOW"),
                    Source::Query(query) if query.explain.is_some() => self.complete("EXPLAIN"),
                    Source::Query(_) | Source::Subscribe(_) => self.complete(format!("SELECT {}", sent.rows)),
                }
            }
            (Command::Empty, _) | (Command::Read(..), None) => self.wire.send(EmptyQueryResponse::new()),
        }
    }

    fn declare(&mut self, name: &str, is_held: bool, statement: &mut Portal) -> Result<()> {
        if !is_held {
            self.require_transaction("DECLARE")?;
        }
        let lifetime = if is_held { Lifetime::UnlessRolledBack } else { Lifetime::Transaction };
        let portal = Portal::new(statement.command.clone(), statement.cursor.take(), Formats::default());
        self.add_portal(name.to_owned(), Portal { lifetime, is_declared: true, ..portal })?;
        self.complete("DECLARE CURSOR")
    }

    async fn fetch(&mut self, fetch: &Fetch, statement: &mut Portal, rows_max: Option<usize>) -> Result<()> {
        let mut declared = self.take_portal(&fetch.cursor)?;
        let cursor = declared.cursor.as_mut().ok_or_else(|| unknown_cursor(&fetch.cursor))?;
        if fetch.timeout.is_some() && !cursor.is_subscription() {
            return Err(Error::unsupported("TIMEOUT for the cursor of a query").hint("set statement_timeout"));
        }

        let left = if fetch.count == 0 { cursor.repeat_row()? } else { fetch.count - statement.fetched };
        let part = rows_max.filter(|rows| *rows < left && !fetch.skips);
        let (output, tag) = if fetch.skips { (Output::Nothing, "MOVE") } else { (Output::Rows, "FETCH") };
        let transfer =
            Transfer { rows_max: part.or(Some(left)), wait: fetch.timeout, ..self.transfer(output, &statement.formats) };
        let rows = transfer.run(cursor).await?.rows;
        statement.fetched += rows;
        self.portals.insert(fetch.cursor.clone(), declared);
        if part == Some(rows) { self.wire.send(PortalSuspended::new()) } else { self.complete(format!("{tag} {rows}")) }
    }

    async fn copy(&mut self, cursor: &mut Cursor, format: CopyFormat) -> Result<()> {
        let (output, code) = match format {
            CopyFormat::Lines { is_csv, .. } => (Output::Copy { is_csv }, 0),
            CopyFormat::Binary => (Output::BinaryCopy { has_begun: false }, 1),
        };
        let codes = vec![i16::from(code); cursor.columns.len()];
        self.wire.send(CopyOutResponse::new(code, codes.len() as i16, codes.clone()))?;

        if let CopyFormat::Lines { is_csv, has_header: true } = format {
            self.wire.send_row(MESSAGE_TYPE_BYTE_COPY_DATA, &copy_header(&cursor.columns, is_csv));
        }

        let sent = self.transfer(output, &Formats::new(codes, cursor.columns.len())?).run(cursor).await?;
        if matches!(format, CopyFormat::Binary) {
            let header = if sent.rows == 0 { BINARY_HEADER } else { &[] };
            self.wire.send_row(MESSAGE_TYPE_BYTE_COPY_DATA, &[header, BINARY_TRAILER].concat());
        }
        self.wire.send(CopyDone::new())?;
        self.complete(format!("COPY {}", sent.rows))
    }

    fn transfer<'a>(&'a mut self, output: Output, formats: &'a Formats) -> Transfer<'a> {
        Transfer { style: self.settings().style(), wire: self.wire, output, formats, rows_max: None, wait: None }
    }
}

pub(super) fn unknown_cursor(name: &str) -> Error {
    Error::request("34000", format!("cursor '{name}' does not exist"))
}

//! A logged-in connection: its message loop, and the simple query protocol.

mod control;
mod extended;
mod portal;
mod results;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pgwire::messages::PgWireFrontendMessage as Frontend;
use pgwire::messages::response::{CommandComplete, ReadyForQuery, TransactionStatus};
use pgwire::messages::startup::{BackendKeyData, ParameterStatus, SecretKey};
use tiderace_base::error::Code;
use tokio::sync::watch;

use self::extended::Prepared;
use self::portal::Portal;
use crate::backends::Backend;
use crate::cursor::Cursor;
use crate::error::{Error, Result};
use crate::reader::{Reader, within};
use crate::settings::{REPORTED, Settings};
use crate::sql::command::{Command, Source};
use crate::sql::parser;
use crate::values::rows::{Formats, describe};
use crate::wire::{Phase, Wire};

pub(crate) struct Session<'a> {
    wire: &'a mut Wire,
    reader: Reader,
    backend: &'a Backend,
    /// The settings at login, which `RESET` returns to.
    initial: Settings,
    /// The values of [`REPORTED`] that the client knows.
    reported: [Option<String>; REPORTED.len()],
    /// Whether they may have changed, or may yet when the transaction ends.
    has_set: bool,
    status: TransactionStatus,
    /// The settings to restore on a rollback, if the transaction has changed any.
    undo: Option<Settings>,
    savepoints: Vec<(String, Settings)>,
    prepared: HashMap<String, Prepared>,
    portals: HashMap<String, Portal>,
}

impl<'a> Session<'a> {
    pub fn new(wire: &'a mut Wire, reader: Reader, backend: &'a Backend) -> Self {
        Self {
            wire,
            initial: reader.catalog.settings.clone(),
            reader,
            backend,
            reported: Default::default(),
            has_set: true,
            status: TransactionStatus::Idle,
            undo: None,
            savepoints: Vec::new(),
            prepared: HashMap::new(),
            portals: HashMap::new(),
        }
    }

    /// Serves the client until it leaves, or until a fatal error.
    pub async fn run(mut self) -> Result<()> {
        let mut cancels = self.backend.cancels.subscribe();
        self.reader.catalog.process_id = self.backend.process_id;
        self.wire.send(BackendKeyData::new(self.backend.process_id, SecretKey::I32(self.backend.secret)))?;

        loop {
            self.ready().await?;
            let mut message = self.wire.receive(Phase::Session).await?;
            cancels.mark_unchanged();

            // After an error, messages are skipped up to the next Sync.
            let mut has_failed = false;
            loop {
                let is_simple = match message {
                    Frontend::Terminate(_) => return Ok(()),
                    Frontend::Sync(_) => break,
                    _ => matches!(message, Frontend::Query(_)) && !has_failed,
                };

                if !has_failed && let Err(error) = self.handle_or_cancel(message, &mut cancels).await {
                    self.fail(error).await?;
                    has_failed = true;
                }

                if is_simple {
                    break;
                }

                message = self.wire.receive(Phase::Session).await?;
            }
        }
    }

    async fn handle_or_cancel(&mut self, message: Frontend, cancels: &mut watch::Receiver<()>) -> Result<()> {
        tokio::select! {
            biased;
            Ok(()) = cancels.changed() => Err(Error::new(Code::QueryCanceled, "the statement was canceled by the client")),
            outcome = self.handle(message) => outcome,
        }
    }

    async fn handle(&mut self, message: Frontend) -> Result<()> {
        self.wire.make_room().await?;
        let limit = self.settings().statement_timeout();
        match message {
            Frontend::Query(query) => self.simple_query(&query.query).await,
            Frontend::Parse(parse) => within(limit, self.parse(parse)).await,
            Frontend::Bind(bind) => within(limit, self.bind(bind)).await,
            Frontend::Describe(describe) => self.describe(describe),
            Frontend::Execute(execute) => self.execute(execute).await,
            Frontend::Close(close) => self.close(close),
            Frontend::Flush(_) => self.wire.flush().await,
            // A client may send these before it learns that its COPY was refused.
            Frontend::CopyData(_) | Frontend::CopyDone(_) | Frontend::CopyFail(_) => Ok(()),
            _ => Err(Error::protocol("unexpected message").fatal()),
        }
    }

    async fn simple_query(&mut self, sql: &str) -> Result<()> {
        self.backend.begin_statement(sql);
        for command in parser::parse(sql)? {
            let command = command?;
            self.wire.make_room().await?;
            within(self.time_limit(&command), self.simple_command(command)).await?;
        }
        Ok(())
    }

    async fn simple_command(&mut self, command: Command) -> Result<()> {
        self.check_not_failed(&command)?;
        let cursor = if let Command::Read(source, _) = &command {
            self.reader.settle(source).await?;
            Some(self.reader.open(source, None).await?)
        } else {
            None
        };

        self.apply_assignments()?;
        let mut portal = Portal::new(Arc::new(command), cursor, Formats::default());
        if let Some(columns) = self.portal_columns(&portal) {
            self.wire.send(describe(&columns, &portal.formats))?;
        }

        self.run_portal(&mut portal, None).await
    }

    /// Subscriptions have none.
    fn time_limit(&self, command: &Command) -> Duration {
        match command {
            Command::Read(Source::Subscribe(_), _) => Duration::MAX,
            Command::Fetch(fetch) if self.cursor(&fetch.cursor).is_some_and(Cursor::is_subscription) => Duration::MAX,
            _ => self.settings().statement_timeout(),
        }
    }

    async fn fail(&mut self, error: Error) -> Result<()> {
        if error.is_fatal {
            return Err(error);
        }

        if self.status == TransactionStatus::Idle {
            self.roll_back();
        } else {
            self.status = TransactionStatus::Error;
            if let Some(settings) = self.savepoints.last().map(|(_, settings)| settings).or(self.undo.as_ref()) {
                self.reader.catalog.settings = settings.clone();
            }
        }

        self.wire.send(error.response())?;
        self.wire.flush().await
    }

    async fn ready(&mut self) -> Result<()> {
        if self.status == TransactionStatus::Idle {
            self.end_transaction();
        }

        for (name, known) in REPORTED.into_iter().zip(&mut self.reported).filter(|_| self.has_set) {
            let value = self.reader.catalog.settings.get(name);
            if known.as_deref() != Some(value) {
                self.wire.send(ParameterStatus::new(name.to_owned(), known.insert(value.to_owned()).clone()))?;
            }
        }

        if self.has_set {
            self.backend.set_application(self.settings().get("application_name"));
        }
        self.backend.become_idle(self.status);

        self.has_set &= self.status != TransactionStatus::Idle;
        self.wire.send(ReadyForQuery::new(self.status))?;
        self.wire.flush().await
    }

    fn complete(&mut self, tag: impl Into<String>) -> Result<()> {
        self.wire.send(CommandComplete::new(tag.into()))
    }

    fn settings(&self) -> &Settings {
        &self.reader.catalog.settings
    }
}

//! Statements of a client that speaks another protocol, with the roles and limits of a connection.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::ScalarValue;
use tiderace_access::{Access, Login};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_views::{Change, Delivered, ViewInfo};
use tokio::time::Instant;

use crate::cursor::Cursor;
use crate::error::Error;
use crate::reader::{Reader, timed_out, within};
use crate::server::Server;
use crate::slots::Slot;
use crate::sql::command::{Command, Name, Source, Target};
use crate::sql::parser::parse_one;
use crate::sql::question_marks;
use crate::subscribe::Changes;
use crate::values::types;

/// Counts as a connection.
pub struct Client {
    reader: Reader,
    _slot: Slot,
}

/// The rows of a statement.
pub struct Batches {
    /// The columns, under the names that the client sees.
    pub schema: SchemaRef,
    cursor: Cursor,
    began: Instant,
    time_max: std::time::Duration,
}

/// The committed changes of a view.
pub struct Following(Changes);

impl Server {
    /// The roles.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Admits a client to the current run.
    pub fn client(&self, login: Login) -> Result<Client> {
        let (reader, slot) = self.admit(login)?;
        Ok(Client { reader, _slot: slot })
    }
}

fn source(sql: &str) -> crate::error::Result<Source> {
    match parse_one(&question_marks::numbered(sql)?)? {
        Command::Read(source, Target::Client) => Ok(source),
        _ => Err(Error::unsupported("a statement other than SELECT, SUBSCRIBE or SHOW").hint("use a PostgreSQL client")),
    }
}

/// A number or a timestamp keeps its own type, as a cast could round it.
fn declared(parameters: &[ScalarValue]) -> Vec<Option<DataType>> {
    let own = |value: &ScalarValue| match value.data_type() {
        time @ DataType::Timestamp(..) => Some(types::storage(&types::of_data_type(&time))),
        other => Some(other).filter(DataType::is_numeric),
    };
    parameters.iter().map(own).collect()
}

impl Client {
    /// The job's name.
    #[must_use]
    pub fn database(&self) -> &str {
        &self.reader.catalog.run.name
    }

    /// The views that it may read.
    pub fn views(&self) -> impl Iterator<Item = &ViewInfo> {
        self.reader.catalog.views()
    }

    /// Like `SET`.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        Ok(self.reader.catalog.settings.set(name, value, false)?)
    }

    /// The columns of a statement's result, and the types of its parameters.
    pub async fn describe(&self, sql: &str, parameters: &[ScalarValue]) -> Result<(SchemaRef, Vec<DataType>)> {
        let described =
            within(self.reader.catalog.settings.statement_timeout(), self.reader.describe(&source(sql)?, &declared(parameters)))
                .await?;
        Ok((Arc::new(described.schema()), described.parameters))
    }

    /// Starts a statement.
    pub async fn open(&mut self, sql: &str, parameters: Vec<ScalarValue>) -> Result<Batches> {
        let source = source(sql)?;
        let began = Instant::now();
        let time_max = self.reader.catalog.settings.statement_timeout();
        let open = async {
            self.reader.settle(&source).await?;
            let described = self.reader.describe(&source, &declared(&parameters)).await?;
            let cursor = self.reader.open(&source, Some((&described, parameters))).await?;
            Ok(Batches { schema: Arc::new(described.schema()), cursor, began, time_max })
        };
        Ok(within(time_max, open).await?)
    }

    /// Subscribes to a view after the rows that were `delivered`.
    pub async fn follow(&self, view: &str, delivered: Delivered) -> Result<Following> {
        let catalog = &self.reader.catalog;
        let view = catalog.view(&Name { text: view.to_owned(), is_quoted: false })?;
        Ok(Following(Changes::new(catalog.run.views.subscribe_at(&view.name, delivered).await?, catalog, &view.name)))
    }

    /// Completes when the client must get no more rows.
    pub async fn closed(&self) -> Diagnostic {
        self.reader.catalog.closed().await.diagnostic
    }
}

impl Batches {
    /// Whether it waits for changes.
    #[must_use]
    pub fn is_subscription(&self) -> bool {
        self.cursor.is_subscription()
    }

    /// `None` at the end.
    pub async fn next(&mut self) -> Result<Option<RecordBatch>> {
        if self.is_subscription() {
            return Ok(self.cursor.next(usize::MAX).await?);
        }
        let next = tokio::time::timeout_at(self.began + self.time_max, self.cursor.next(usize::MAX)).await;
        Ok(next.map_err(|_| timed_out(self.time_max))??)
    }
}

impl Following {
    /// The view's columns.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        self.0.schema()
    }

    /// The next change with the token of its time; `None` once the job has finished.
    pub async fn next(&mut self) -> Result<Option<(Change, String)>> {
        let Some(change @ (Change::Rows { time, .. } | Change::Progress { time, .. })) = self.0.next().await? else {
            return Ok(None);
        };
        Ok(Some((change, self.0.subscription.token_at(time)?)))
    }
}

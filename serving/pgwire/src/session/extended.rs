//! The extended query protocol: Parse, Bind, Describe, Execute and Close.

use std::sync::Arc;

use bytes::Bytes;
use datafusion::common::ScalarValue;
use pgwire::api::Type;
use pgwire::messages::data::{NoData, ParameterDescription};
use pgwire::messages::extendedquery::{Bind, BindComplete, Close, CloseComplete, Describe, Execute, Parse, ParseComplete};
use tiderace_base::error::Code;
use tiderace_base::time::Zone;

use super::Session;
use super::portal::{Portal, unknown_cursor};
use crate::error::{Error, Result};
use crate::limits::{PREPARED_BYTES_MAX, PREPARED_MAX};
use crate::reader::{Description, within};
use crate::sql::command::{Command, Source};
use crate::sql::parser::{check_name, parse_one};
use crate::values::rows::{Formats, describe};
use crate::values::{parameters, types};

const STATEMENT: u8 = b'S';
/// About what is kept for each column and parameter.
const ITEM_BYTES: usize = 16;

/// The SQL and the parameter types as the client sent them.
#[derive(PartialEq)]
struct ParseRequest {
    sql: String,
    type_oids: Vec<u32>,
}

pub(super) struct Prepared {
    request: ParseRequest,
    command: Arc<Command>,
    description: Description,
    parameters: Vec<Type>,
}

impl Session<'_> {
    pub(super) async fn parse(&mut self, parse: Parse) -> Result<()> {
        let name = check_name(parse.name.unwrap_or_default())?;
        let request = ParseRequest { sql: parse.query, type_oids: parse.type_oids };
        if !name.is_empty() && self.prepared.contains_key(&name) {
            return Err(Error::request("42P05", format!("prepared statement '{name}' already exists")));
        }

        self.reader.follow_replacement();
        // Some drivers parse the unnamed statement for each execution.
        let is_same = |previous: &Prepared| previous.request == request && self.reader.is_current(&previous.description);
        let prepared = match self.prepared.remove(&name).filter(is_same) {
            Some(previous) => previous,
            None => self.prepare(request).await?,
        };
        if !name.is_empty() {
            self.check_room(&prepared)?;
        }
        self.prepared.insert(name, prepared);
        self.wire.send(ParseComplete::new())
    }

    async fn prepare(&mut self, request: ParseRequest) -> Result<Prepared> {
        let mut command = parse_one(&request.sql)?;
        self.check_not_failed(&command)?;

        let declared: Vec<_> = request.type_oids.iter().copied().map(parameters::declared).collect::<Result<_>>()?;
        if let Command::Read(Source::Query(query), _) = &mut command {
            query.declared.clone_from(&declared);
        }

        let planned: Vec<_> = declared.iter().map(|pg_type| pg_type.as_ref().map(parameters::planned)).collect();
        let description = match &command {
            Command::Read(source, _) => self.reader.describe(source, &planned).await?,
            _ => Description::default(),
        };
        let pg_type = |(index, planned): (usize, _)| {
            let inferred =
                description.interpreted.as_ref().map_or_else(|| types::of_data_type(planned), |all| all[index].clone());
            declared.get(index).cloned().flatten().or_else(|| description.implied.get(&index).cloned()).unwrap_or(inferred)
        };

        let parameters = description.parameters.iter().enumerate().map(pg_type).collect();
        Ok(Prepared { request, command: Arc::new(command), description, parameters })
    }

    fn check_room(&self, new: &Prepared) -> Result<()> {
        let bytes: usize = self.prepared.values().chain([new]).map(Prepared::size_bytes).sum();
        if self.prepared.keys().filter(|name| !name.is_empty()).count() == PREPARED_MAX || bytes > PREPARED_BYTES_MAX {
            let message =
                format!("a connection can keep {PREPARED_MAX} prepared statements of {PREPARED_BYTES_MAX} bytes in all");
            return Err(Error::limit(message, "DEALLOCATE some, or make the driver's statement cache smaller"));
        }
        Ok(())
    }

    pub(super) async fn bind(&mut self, bind: Bind) -> Result<()> {
        let name = check_name(bind.portal_name.unwrap_or_default())?;
        let statement = bind.statement_name.unwrap_or_default();
        if let Some(prepared) = self.prepared.get_mut(&statement)
            && let Command::Read(source, _) = &*prepared.command
        {
            self.reader.renew(source, &mut prepared.description).await?;
        }

        let prepared = self.prepared.get(&statement).ok_or_else(|| unknown_statement(&statement))?;
        self.backend.begin_statement(&prepared.request.sql);
        self.check_not_failed(&prepared.command)?;

        let formats = match self.result_columns(&prepared.command, Some(&prepared.description.columns)) {
            Some(columns) => Formats::new(bind.result_column_format_codes, columns.len())?,
            None => Formats::default(),
        };
        let parameter_formats = Formats::new(bind.parameter_format_codes, bind.parameters.len())?;
        let values = prepared.values(&bind.parameters, &parameter_formats, self.settings().zone())?;
        let cursor = match &*prepared.command {
            Command::Read(source, _) => Some(self.reader.open(source, Some((&prepared.description, values))).await?),
            _ => None,
        };
        self.add_portal(name, Portal::new(prepared.command.clone(), cursor, formats))?;
        self.apply_assignments()?;
        self.wire.send(BindComplete::new())
    }

    pub(super) fn describe(&mut self, request: Describe) -> Result<()> {
        let name = request.name.unwrap_or_default();
        let (columns, formats) = if request.target_type == STATEMENT {
            let prepared = self.prepared.get(&name).ok_or_else(|| unknown_statement(&name))?;
            self.wire.send(ParameterDescription::new(prepared.parameters.iter().map(Type::oid).collect()))?;
            (self.result_columns(&prepared.command, Some(&prepared.description.columns)), &Formats::default())
        } else {
            let portal = self.portals.get(&name).ok_or_else(|| unknown_cursor(&name))?;
            (self.portal_columns(portal), &portal.formats)
        };

        match columns {
            Some(columns) => self.wire.send(describe(&columns, formats)),
            None => self.wire.send(NoData::new()),
        }
    }

    pub(super) async fn execute(&mut self, execute: Execute) -> Result<()> {
        let name = execute.name.unwrap_or_default();
        let mut portal = self.take_portal(&name)?;
        self.backend.resume();
        self.check_not_failed(&portal.command)?;

        let rows_max = usize::try_from(execute.max_rows).ok().filter(|rows| *rows > 0);
        within(self.time_limit(&portal.command), self.run_portal(&mut portal, rows_max)).await?;
        if self.portal_columns(&portal).is_some() {
            self.portals.insert(name, portal);
        }

        Ok(())
    }

    pub(super) fn close(&mut self, close: Close) -> Result<()> {
        let name = close.name.unwrap_or_default();
        if close.target_type == STATEMENT {
            self.prepared.remove(&name);
        } else {
            self.portals.remove(&name);
        }
        self.wire.send(CloseComplete::new())
    }
}

impl Prepared {
    fn size_bytes(&self) -> usize {
        self.request.sql.len()
            + ITEM_BYTES * (self.request.type_oids.len().max(self.parameters.len()) + self.description.columns.len())
    }

    fn values(&self, sent: &[Option<Bytes>], formats: &Formats, zone: Zone) -> Result<Vec<ScalarValue>> {
        if sent.len() != self.parameters.len() {
            return Err(Error::protocol(format!(
                "got {} parameters, but the statement has {}",
                sent.len(),
                self.parameters.len()
            )));
        }

        let values = sent.iter().zip(&self.parameters).enumerate().map(|(index, (bytes, pg_type))| {
            let Some(bytes) = bytes else { return Ok(ScalarValue::Null) };
            parameters::decode(bytes, pg_type, formats.is_binary(index), zone).ok_or_else(|| {
                let message = format!("parameter ${} is invalid or out of range for {}", index + 1, types::sql_name(pg_type, -1));
                Error::new(Code::InvalidCast, message)
            })
        });
        values.collect()
    }
}

pub(super) fn unknown_statement(name: &str) -> Error {
    Error::request("26000", format!("prepared statement '{name}' does not exist"))
}

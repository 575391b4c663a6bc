//! One core's lookups. The join caches their results, and retries after an outage.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Rejected;
use tiderace_connect::connect::lookup::{LookupClient, LookupTable};
use tiderace_connect::format::columns::Flaw;
use tiderace_connect::format::records::RecordDecoder;

use super::fetch::{self, Stored};
use super::{Table, decode};
use crate::client::{Attempt, Connection, Fault};
use crate::key::Keys;
use crate::layout::Encoding;

#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) table: Arc<Table>,
    /// The positions of the primary key's columns among those that the join compares.
    pub(super) key: Vec<usize>,
}

impl LookupTable for Lookup {
    fn connect(&self) -> Result<Box<dyn LookupClient>> {
        let table = self.table.clone();
        let connection = table.server.connect(&table.monitor, false).map_err(|fault| table.diagnose(fault))?;
        let decoder = table.decoders.as_ref().map(|make| make()).transpose()?;
        Ok(Box::new(Client { table, key: self.key.clone(), connection, decoder, rejected: Vec::new() }))
    }
}

impl Table {
    fn diagnose(&self, fault: Fault) -> Diagnostic {
        fault.diagnose(&self.server, Code::SourceUnavailable)
    }

    /// The value stays in Redis, so the key stands for the row.
    fn rejected(&self, key: &[u8], Flaw { code, message }: Flaw) -> Rejected {
        let mut raw = String::from_utf8_lossy(key).into_owned();
        raw.truncate(raw.floor_char_boundary(Rejected::RAW_BYTES_MAX));
        Rejected { code, message, origin: self.layout.target(), position: None, raw }
    }
}

struct Client {
    table: Arc<Table>,
    key: Vec<usize>,
    connection: Connection,
    decoder: Option<Box<dyn RecordDecoder>>,
    rejected: Vec<Rejected>,
}

impl Client {
    /// The distinct Redis keys, each with a row that asks for it.
    fn redis_keys(&self, asked: &RecordBatch) -> Result<(Vec<u32>, Vec<Vec<u8>>)> {
        let mut keys = Keys::new(&self.table.layout.prefix, asked, &self.key)?;
        let mut seen = HashSet::new();
        // Rows may differ only in a column outside the primary key.
        let may_repeat = asked.num_columns() > self.key.len();
        let all = (0..asked.num_rows()).filter_map(|row| Some((row as u32, keys.get(row)?.to_vec())));
        Ok(all.filter(|(_, key)| !may_repeat || seen.insert(key.clone())).unzip())
    }

    fn fetch(&mut self, keys: &[Vec<u8>]) -> Attempt<Vec<Stored>> {
        let layout = &self.table.layout;
        let Encoding::Hash = layout.encoding else { return fetch::strings(&mut self.connection, keys) };
        // The sink always writes the key's fields, so asking for one of them spares its hashes a second round trip.
        let columns = layout.values.iter().chain(layout.key.first());
        let fields: Vec<&str> = columns.map(|at| layout.schema.field(*at).name().as_str()).collect();
        fetch::hashes(&mut self.connection, keys, &fields)
    }
}

impl LookupClient for Client {
    fn find(&mut self, asked: &RecordBatch) -> Result<RecordBatch> {
        let (rows, keys) = self.redis_keys(asked)?;
        let stored = self.fetch(&keys).map_err(|fault| self.table.diagnose(fault))?;
        let table = &self.table;
        let layout = &self.table.layout;
        table.monitor.waiting.set(None);
        let values = match &mut self.decoder {
            Some(decoder) => decode::records(decoder.as_mut(), &stored)?,
            None => decode::cells(&layout.value_schema(), &stored)?,
        };
        let expected = if matches!(layout.encoding, Encoding::Hash) { "hash" } else { "string" };
        let wrong_type = || Flaw { code: Code::BadRecord, message: format!("the key does not hold a {expected} (WRONGTYPE)") };
        let wrong_types = (0..stored.len()).filter(|at| matches!(stored[*at], Stored::WrongType)).map(|at| (at, wrong_type()));
        self.rejected = wrong_types.chain(values.flaws).map(|(at, flaw)| table.rejected(&keys[at], flaw)).collect();

        let found = UInt32Array::from_iter_values(values.keys.iter().map(|at| rows[*at]));
        let mut columns: Vec<_> = layout.values.iter().zip(values.rows.columns().iter().cloned()).collect();
        for (column, at) in layout.key.iter().zip(&self.key) {
            columns.push((column, take(asked.column(*at), &found, None).map_err(Diagnostic::internal)?));
        }
        columns.sort_by_key(|(column, _)| **column);
        RecordBatch::try_new(layout.schema.clone(), columns.into_iter().map(|(_, array)| array).collect())
            .map_err(Diagnostic::internal)
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }
}

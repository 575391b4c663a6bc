//! Lookups: one query for a batch of keys.

use arrow::array::RecordBatch;
use tiderace_base::error::record::without_values;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::lookup::{ANSWER_BYTES_MAX, LookupClient, LookupTable};
use tiderace_connect::format::columns::FieldSet;

use super::source::JdbcSource;
use crate::catalog::Attribute;
use crate::connection::{Connection, identifier, list, literal};
use crate::fault::PgResult;
use crate::values::Printer;

/// The SQLSTATEs of text that is invalid for its type.
const NO_VALUE: [&str; 4] = ["22P02", "22003", "22007", "22008"];

#[derive(Debug)]
pub struct Lookup {
    pub source: JdbcSource,
    pub key: Vec<usize>,
}

impl LookupTable for Lookup {
    fn connect(&self) -> Result<Box<dyn LookupClient>> {
        let (connection, table, attributes) = self.source.connect().map_err(|fault| self.source.diagnose(fault))?;
        let stored = |at: usize| format!("t.{}", identifier(&attributes[at].name));

        // Rows are matched to keys by their bytes, but the server may find 'A0…' equal to the `uuid` that it prints as 'a0…'. So a
        // key that is declared as text comes back as it was sent.
        let column = |at: usize| match self.key.iter().position(|key| *key == at) {
            Some(index) if self.source.schema.field(at).data_type().is_string() => format!("k.column{}", 2 * index + 2),
            _ => stored(at),
        };
        let select = format!("SELECT {} FROM {table} t JOIN", list((0..attributes.len()).map(column)));
        let typed = list((0..self.key.len()).map(|index| format!("k.column{}", 2 * index + 1)));
        let condition = format!("({}) = ({typed})", list(self.key.iter().copied().map(stored)));
        Ok(Box::new(Client { source: self.source.clone(), connection, select, condition, attributes, key: self.key.clone() }))
    }
}

struct Client {
    source: JdbcSource,
    connection: Connection,
    /// The query before and after the keys.
    select: String,
    condition: String,
    attributes: Vec<Attribute>,
    key: Vec<usize>,
}

impl Client {
    fn fetch(&mut self, keys: &[String], fields: &mut FieldSet, bytes: &mut usize) -> PgResult<()> {
        if keys.is_empty() {
            return Ok(());
        }

        self.connection.send_query(&format!("{} (VALUES {}) k ON {}", self.select, keys.join(", "), self.condition))?;
        // An error before the columns are described comes from a literal. No row has a key that is invalid for its type, such as
        // a malformed UUID: bisection finds it.
        match self.connection.until(b'T') {
            Err(fault) if NO_VALUE.iter().any(|state| fault.has_state(state)) => {
                self.connection.until(b'Z')?;
                let mut halves = keys.chunks(keys.len().div_ceil(2)).filter(|half| half.len() < keys.len());
                return halves.try_for_each(|half| self.fetch(half, fields, bytes));
            }
            other => other?,
        }

        while let Some(cells) = self.connection.row()? {
            *bytes += cells.iter().map(|cell| 16 + cell.map_or(0, str::len)).sum::<usize>();
            if *bytes > ANSWER_BYTES_MAX {
                let message =
                    format!("a lookup of {} keys returned more than {} MiB of rows", keys.len(), ANSWER_BYTES_MAX >> 20);
                return Err(Diagnostic::new(Code::MemoryExceeded, message)
                    .hint("join on more selective columns; the changed job may lose its state")
                    .into());
            }

            if let Some(bad) = self.source.push(fields, &self.attributes, &cells) {
                return Err(
                    Diagnostic::new(bad.code, format!("{} ({})", without_values(bad.code, &bad.message), bad.origin)).into()
                );
            }
        }

        Ok(())
    }
}

impl LookupClient for Client {
    fn find(&mut self, keys: &RecordBatch) -> Result<RecordBatch> {
        let columns = keys.schema_ref().fields().iter().zip(keys.columns());
        let columns = columns
            .zip(&self.key)
            .map(|((field, array), at)| Printer::new(field, array, self.attributes[*at].form))
            .collect::<Result<Vec<_>>>()?;
        let mut text = String::new();
        let tuples = (0..keys.num_rows()).map(|row| {
            let values = columns.iter().zip(&self.key).map(|(column, at)| {
                text.clear();
                column.print(row, &mut text);
                format!("{0}::{1}, {0}", literal(&text), self.attributes[*at].cast)
            });
            format!("({})", list(values))
        });

        // PostgreSQL text can't contain NUL.
        let mut tuples: Vec<String> = tuples.filter(|tuple| !tuple.contains('\0')).collect();
        tuples.sort_unstable();
        tuples.dedup();

        let mut fields = FieldSet::new(&self.source.schema)?;
        self.fetch(&tuples, &mut fields, &mut 0).map_err(|fault| self.source.diagnose(fault))?;
        fields.finish()
    }
}

//! Lookups: one query for a batch of keys.

use arrow::array::RecordBatch;
use tiderace_base::error::record::without_values;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::lookup::{ANSWER_BYTES_MAX, LookupClient, LookupTable};
use tiderace_connect::format::columns::FieldSet;

use super::source::JdbcSource;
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
        let (connection, select, attributes) = self.source.connect().map_err(|fault| self.source.diagnose(fault))?;
        let key = list(self.key.iter().map(|at| identifier(&attributes[*at].name)));
        let casts = self.key.iter().map(|at| attributes[*at].cast.clone()).collect();
        Ok(Box::new(Client { source: self.source.clone(), connection, select: format!("{select} WHERE ({key}) IN"), casts }))
    }
}

struct Client {
    source: JdbcSource,
    connection: Connection,
    select: String,
    casts: Vec<String>,
}

impl Client {
    fn fetch(&mut self, keys: &[String], fields: &mut FieldSet, bytes: &mut usize) -> PgResult<()> {
        if keys.is_empty() {
            return Ok(());
        }
        self.connection.send_query(&format!("{} (VALUES {})", self.select, keys.join(", ")))?;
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
                let message = format!("a lookup of {} keys finds more than {} MiB of rows", keys.len(), ANSWER_BYTES_MAX >> 20);
                return Err(Diagnostic::new(Code::MemoryExceeded, message).hint("look up by columns that few rows share").into());
            }
            if let Some(bad) = self.source.push(fields, &cells) {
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
        let columns = columns.map(|(field, array)| Printer::new(field, array)).collect::<Result<Vec<_>>>()?;
        let mut text = String::new();
        let tuples = (0..keys.num_rows()).map(|row| {
            let values = columns.iter().zip(&self.casts).map(|(column, cast)| {
                text.clear();
                column.print(row, &mut text);
                format!("{}::{cast}", literal(&text))
            });
            format!("({})", list(values))
        });
        // PostgreSQL text can't contain NUL.
        let tuples: Vec<String> = tuples.filter(|tuple| !tuple.contains('\0')).collect();
        let mut fields = FieldSet::new(&self.source.schema)?;
        self.fetch(&tuples, &mut fields, &mut 0).map_err(|fault| self.source.diagnose(fault))?;
        fields.finish()
    }
}

//! One statement without a connection, for the console.

use tiderace_access::Login;
use tiderace_base::error::Diagnostic;

use crate::error::{Error, Result};
use crate::limits::STATEMENT_TIMEOUT;
use crate::reader::within;
use crate::server::Server;
use crate::sql::command::{Command, Source, Target};
use crate::sql::parser::parse_one;
use crate::values::rows::{Formats, RowEncoder};

const TEXT_BYTES_MAX: usize = 4 << 20;

/// The start of a result, as psql would show it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct TextRows {
    /// Each column's name, and whether it holds numbers.
    pub columns: Vec<(String, bool)>,
    /// `None` is NULL.
    pub rows: Vec<Vec<Option<String>>>,
    /// Whether the result has more rows.
    pub is_truncated: bool,
}

impl Server {
    /// Runs one `SELECT` or `SHOW` under the limits of a connection. Returns at most `rows_max` rows and 4 MiB.
    pub async fn query(&self, login: &Login, sql: &str, rows_max: usize) -> std::result::Result<TextRows, Diagnostic> {
        within(STATEMENT_TIMEOUT, self.text_rows(login, sql, rows_max)).await.map_err(|error| error.diagnostic)
    }

    async fn text_rows(&self, login: &Login, sql: &str, rows_max: usize) -> Result<TextRows> {
        let (mut reader, _slot) = self.admit(login.clone())?;
        let mut cursor = match parse_one(sql)? {
            Command::Empty => return Ok(TextRows::default()),
            Command::Read(source, Target::Client) if !matches!(source, Source::Subscribe(_)) => {
                reader.open(&source, None).await?
            }
            _ => return Err(Error::unsupported("a statement other than SELECT or SHOW").hint("run it in psql")),
        };

        let columns = cursor.columns.iter().map(|column| (column.name.clone(), column.is_numeric())).collect();
        let mut result = TextRows { columns, ..TextRows::default() };
        let mut bytes_left = TEXT_BYTES_MAX;
        while let Some(batch) = cursor.next(usize::MAX).await? {
            let mut encoder = RowEncoder::new(&batch, &cursor.columns, &Formats::default(), reader.catalog.settings.style())?;
            for row in 0..batch.num_rows() {
                match text_row(&mut encoder, row, batch.num_columns(), &mut bytes_left)? {
                    Some(row) if result.rows.len() < rows_max => result.rows.push(row),
                    _ => return Ok(TextRows { is_truncated: true, ..result }),
                }
            }
        }

        Ok(result)
    }
}

/// `None` if the row needs more bytes than are left.
fn text_row(encoder: &mut RowEncoder, row: usize, width: usize, bytes_left: &mut usize) -> Result<Option<Vec<Option<String>>>> {
    let mut texts = Vec::with_capacity(width);
    for column in 0..width {
        let value = encoder.value(row, column)?;
        let Some(left) = bytes_left.checked_sub(size_of::<String>() + value.map_or(0, <[u8]>::len)) else { return Ok(None) };
        *bytes_left = left;
        texts.push(value.map(|bytes| String::from_utf8_lossy(bytes).into_owned()));
    }
    Ok(Some(texts))
}

//! The query box's connection to the job's views.

use std::pin::Pin;
use std::sync::Arc;

use serde::Serialize;
use tiderace_access::Login;

use crate::sample::Problem;

/// Runs SQL with a role's permissions. The future is dropped if the user cancels.
pub type QueryFn = Arc<dyn Fn(Login, String) -> Pin<Box<dyn Future<Output = Result<QueryResult, Problem>> + Send>> + Send + Sync>;

/// A column of a result.
#[derive(Clone, Debug, Serialize)]
pub struct Column {
    /// Its heading.
    pub name: String,
    /// Whether its values are aligned to the right.
    pub is_numeric: bool,
}

/// The first rows of a result. Values are text, as JavaScript would round large numbers.
#[derive(Clone, Debug, Serialize)]
pub struct QueryResult {
    columns: Vec<Column>,
    rows: Vec<Vec<Option<String>>>,
    /// Whether rows were left out.
    pub is_truncated: bool,
    #[serde(skip)]
    bytes: usize,
}

impl QueryResult {
    /// The most rows that are shown.
    pub const ROWS_MAX: usize = 1000;
    const BYTES_MAX: usize = 4 << 20;

    /// A result without rows.
    #[must_use]
    pub fn new(columns: Vec<Column>) -> Self {
        Self { columns, rows: Vec::new(), is_truncated: false, bytes: 0 }
    }

    /// Adds a row, or marks the result as truncated and returns `false`.
    pub fn push(&mut self, row: Vec<Option<String>>) -> bool {
        self.bytes += row.iter().flatten().map(String::len).sum::<usize>();
        let fits = self.rows.len() < Self::ROWS_MAX && self.bytes <= Self::BYTES_MAX;
        self.rows.extend(fits.then_some(row));
        self.is_truncated |= !fits;
        fits
    }
}

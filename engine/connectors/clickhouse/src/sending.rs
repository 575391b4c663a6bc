//! One try to insert a block, and to go on without the rows that the table refuses.

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Rejected;
use tiderace_connect::connect::refusals::Refused;
use tiderace_http::client::{Attempt, Fault};

use crate::block::{Block, Deletes, Insert};
use crate::client::Client;
use crate::table::Table;
use crate::{stored_deletes, trial};

pub(crate) struct Sending<'a> {
    pub(crate) client: &'a Client,
    pub(crate) table: &'a Table,
    pub(crate) block: &'a Block,
    /// Of the block's first row. A row keeps its version when others are left out.
    pub(crate) first_version: u64,
    pub(crate) token: String,
}

impl Sending<'_> {
    pub(crate) fn encode_all(&self, deletes: Deletes) -> Result<Insert> {
        self.encode_part(self.block, deletes)
    }

    fn encode_part(&self, part: &Block, deletes: Deletes) -> Result<Insert> {
        part.insert(&self.client.settings, self.table, (self.first_version..).take(part.rows.num_rows()), deletes)
    }

    fn encode(&self, rows: &[usize], deletes: Deletes) -> Result<Insert> {
        let versions = rows.iter().map(|row| self.first_version + *row as u64);
        self.block.take(rows)?.insert(&self.client.settings, self.table, versions, deletes)
    }

    /// `with_values` is set if there are deletes: a computed column or a constraint may fail on defaults, as by dividing by zero.
    pub(crate) fn send(&self, blank: Insert, with_values: Option<impl FnOnce() -> Result<Insert>>) -> Attempt<()> {
        let send = |insert: Insert| {
            let statement = insert.statement(&self.client.settings.qualified(&self.client.settings.table));
            self.client.insert(&statement, insert.data, &self.token, self.table.window().and(Some(self.table)))
        };
        match (send(blank), with_values) {
            (Err(Fault::Failed(_)), Some(with_values)) => send(with_values()?),
            (sent, _) => sent,
        }
    }

    fn refused_rows(&self, error: Diagnostic, count_max: usize) -> Attempt<Vec<(usize, String)>> {
        trial::refused_rows(self.client, self.block, error, count_max, |part| self.encode_part(part, Deletes::WithValues))
    }

    fn rejection(&self, row: usize, why: &str) -> Rejected {
        let message = format!("ClickHouse has refused a row: {why}");
        self.block.rejection(&self.client.settings, row, Code::DatabaseRefused, &message)
    }

    /// Names a row that `error` stops the job for, if the search works.
    pub(crate) fn note_cause(&self, error: &Diagnostic) {
        if let Ok([(row, why)]) = self.refused_rows(error.clone(), 1).as_deref() {
            self.client.settings.refusals.note_cause(&error.message, self.rejection(*row, why));
        }
    }

    /// After the whole block has failed with `error`. Sets `refused` before it sends any row.
    pub(crate) fn send_accepted(&self, error: Diagnostic, has_checkpoint: bool, refused: &mut Refused) -> Attempt<()> {
        let Self { client, block, .. } = *self;
        let settings = &client.settings;
        let found = self.refused_rows(error, usize::MAX)?;

        *refused = Refused::new(settings.refusals.policy);
        let mut deletes = Vec::new();
        for (row, why) in &found {
            if block.deleted.value(*row) {
                deletes.push(*row);
            } else {
                refused.add(self.rejection(*row, why))?;
            }
        }
        if has_checkpoint {
            settings.refusals.store(&self.token, refused)?;
        }

        let rest = block.others(found.into_iter().map(|(row, _)| row));
        if !rest.is_empty() {
            let has_deletes = rest.iter().any(|row| block.deleted.value(*row));
            self.send(self.encode(&rest, Deletes::Blank)?, has_deletes.then_some(|| self.encode(&rest, Deletes::WithValues)))?;
        }
        if deletes.is_empty() { Ok(()) } else { stored_deletes::insert(client, self.encode(&deletes, Deletes::Blank)?) }
    }
}

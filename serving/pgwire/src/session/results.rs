//! Moves rows from a cursor to the client, no faster than the client reads them.

use std::time::Duration;

use arrow::array::RecordBatch;
use pgwire::messages::copy::MESSAGE_TYPE_BYTE_COPY_DATA;
use pgwire::messages::data::MESSAGE_TYPE_BYTE_DATA_ROW;

use crate::cursor::Cursor;
use crate::error::Result;
use crate::values::Style;
use crate::values::rows::{Column, Formats, RowEncoder};
use crate::wire::Wire;

/// Of a binary `COPY`. Clients expect it in one message with the first row, or else with the trailer.
pub(super) const BINARY_HEADER: &[u8] = b"PGCOPY\n\xFF\r\n\0\0\0\0\0\0\0\0\0";
pub(super) const BINARY_TRAILER: &[u8] = &[0xFF; 2];

#[derive(Clone, Copy)]
pub(super) enum Output {
    Rows,
    Copy { is_csv: bool },
    BinaryCopy { has_begun: bool },
    Nothing,
}

pub(super) struct Transfer<'a> {
    pub wire: &'a mut Wire,
    pub output: Output,
    pub formats: &'a Formats,
    pub style: Style,
    /// With a limit, a subscription also stops once it has sent rows and no more are ready.
    pub rows_max: Option<usize>,
    /// How long a subscription waits for its first row.
    pub wait: Option<Duration>,
}

pub(super) struct Sent {
    pub rows: usize,
    /// The cursor has reached its end.
    pub is_complete: bool,
}

impl Transfer<'_> {
    pub async fn run(mut self, cursor: &mut Cursor) -> Result<Sent> {
        let mut rows = 0;
        let rows_max = self.rows_max.unwrap_or(usize::MAX);
        let is_subscription = cursor.is_subscription();
        while rows < rows_max {
            let batch = tokio::select! {
                biased;
                batch = cursor.next(rows_max - rows) => batch?,
                outcome = self.idle(is_subscription, rows) => return outcome.map(|()| Sent { rows, is_complete: false }),
            };
            let Some(batch) = batch else { return Ok(Sent { rows, is_complete: true }) };
            self.send(&batch, &cursor.columns).await?;
            rows += batch.num_rows();
        }

        Ok(Sent { rows, is_complete: false })
    }

    /// Runs while no rows are ready, and completes when the transfer should stop waiting for them.
    async fn idle(&mut self, is_subscription: bool, rows: usize) -> Result<()> {
        if is_subscription {
            self.wire.flush().await?;
        }
        let wait = if is_subscription && rows > 0 && self.rows_max.is_some() { Some(Duration::ZERO) } else { self.wait };
        tokio::time::timeout(wait.unwrap_or(Duration::MAX), self.wire.disconnected()).await.map_or(Ok(()), Err)
    }

    async fn send(&mut self, batch: &RecordBatch, columns: &[Column]) -> Result<()> {
        let mut encoder = RowEncoder::new(batch, columns, self.formats, self.style)?;
        for row in 0..batch.num_rows() {
            match self.output {
                Output::Rows => self.wire.send_row(MESSAGE_TYPE_BYTE_DATA_ROW, encoder.data_row(row)?),
                Output::Copy { is_csv } => self.wire.send_row(MESSAGE_TYPE_BYTE_COPY_DATA, encoder.copy_line(row, is_csv)?),
                Output::BinaryCopy { has_begun: true } => self.wire.send_row(MESSAGE_TYPE_BYTE_COPY_DATA, encoder.data_row(row)?),
                Output::BinaryCopy { has_begun: false } => {
                    self.wire.send_row(MESSAGE_TYPE_BYTE_COPY_DATA, &[BINARY_HEADER, encoder.data_row(row)?].concat());
                    self.output = Output::BinaryCopy { has_begun: true };
                }
                Output::Nothing => {}
            }

            self.wire.make_room().await?;
        }

        Ok(())
    }
}

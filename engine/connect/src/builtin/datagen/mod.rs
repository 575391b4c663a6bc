//! `'connector' = 'datagen'`: random and sequence columns, with the option names of Flink's `datagen`.
//!
//! Row n is a pure function of seed and n, column by column, so the rows are the same at any number of cores: core c of k
//! generates the blocks c, c + k, … of row numbers.

mod column;

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::SchemaRef;
use serde_json::Value;

use self::column::{Column, Scope};
use super::blocks::{self, Blocks};
use crate::batch::Weights;
use crate::connect::{
    ConnectorSpec, CoreInit, EditRules, JobRun, KnownInput, OptionEffect, OptionSpec, OptionType, PlannedSource, Position,
    Resumable, Ring, SourceBatch, SourceCapabilities, SourceEvent, SourcePoll, SourceReader, SourceRef, TableSpec,
};
use crate::error::{Diagnostic, Result};
use crate::ids::SplitId;

const VALUE_OPTIONS: &[&str] = &[
    "rows-per-second",
    "fields.*.min",
    "fields.*.max",
    "fields.*.max-past",
    "fields.*.length",
    "fields.*.var-len",
    "fields.*.null-rate",
];
pub(crate) const EDIT_RULES: EditRules =
    EditRules { column_prefix: Some("fields."), ..EditRules::new(&[(OptionEffect::Values, VALUE_OPTIONS)]) };

/// See [`crate::connect::connectors`].
pub const SPEC: ConnectorSpec = ConnectorSpec {
    name: "datagen",
    doc: "Random rows and sequences, for tests and demonstrations",
    options: OPTIONS,
    takes_format: false,
    takes_partitions: false,
    source: Some(plan),
    sink: None,
    metadata: &[],
};

const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("rows-per-second", OptionType::Integer).default("10000").doc("Rows per second, across all cores; 0 means unlimited."),
    OptionSpec::new("number-of-rows", OptionType::Integer).doc("Total number of rows. Default: unlimited, unless a sequence ends."),
    OptionSpec::new("seed", OptionType::Integer).default("0").doc("Random seed: the same seed gives the same rows."),
    OptionSpec::new("start-time", OptionType::Text).default("now")
        .doc("Time of row 0: a UTC timestamp, milliseconds since 1970, or now. Row n is n / rows-per-second seconds later."),
    OptionSpec::new("fields.*.kind", OptionType::Choice(&["random", "sequence"])).default("random")
        .doc("How the column's values are generated."),
    OptionSpec::new("fields.*.min", OptionType::Text).doc("Minimum random value. Default: the minimum of the type."),
    OptionSpec::new("fields.*.max", OptionType::Text).doc("Maximum random value. Default: the maximum of the type."),
    OptionSpec::new("fields.*.max-past", OptionType::Duration).default("0 s")
        .doc("Maximum age of a random date or timestamp, relative to the row's time."),
    OptionSpec::new("fields.*.length", OptionType::Integer).default("100")
        .doc("Length in characters (STRING), bytes (BYTES) or elements (ARRAY). The default is limited to the column's declared length."),
    OptionSpec::new("fields.*.var-len", OptionType::Bool).default("false")
        .doc("Whether the length of strings and BYTES varies from 1 to `length`."),
    OptionSpec::new("fields.*.null-rate", OptionType::Number).default("0").doc("Fraction of NULL values, from 0 to 1."),
    OptionSpec::new("fields.*.start", OptionType::Integer).doc("First value of a sequence."),
    OptionSpec::new("fields.*.end", OptionType::Integer).doc("Last value of a sequence; the source ends with it."),
];

/// Rows per block, and the maximum per batch.
const BLOCK_ROWS: u64 = 4096;

fn plan(table: &TableSpec<'_>) -> Result<SourceRef> {
    let options = table.options;
    let rate = options.integer("rows-per-second")?.unwrap_or(10_000);
    let seed = options.integer("seed")?.unwrap_or(0);
    let expected = "a timestamp such as '2024-01-01 00:00:00', ms since 1970, or now, between the years 1 and 9999";
    let start_ms = options
        .parsed("start-time", expected, super::nexmark::parse_start_ms)?
        .unwrap_or_else(|| chrono::Utc::now().timestamp_millis());

    // Includes unused columns: a sequence ends the source even if the query doesn't read it.
    let sequences_end = column::rows_of_sequences(options, &table.physical)?;
    let rows = match (options.integer("number-of-rows")?, sequences_end) {
        (Some(wanted), Some(end)) => Some(wanted.min(end)),
        (wanted, end) => wanted.or(end),
    };
    let scope = Scope { options, physical: &table.physical, seed, start_us: start_ms * 1000, rate };
    let column = |field: &arrow::datatypes::FieldRef| {
        Column::new(&scope, field.name(), field).map_err(|mut error| {
            error.message = format!("table `{}`: {}", table.name, error.message);
            error
        })
    };

    // Validate the options of unused columns too.
    for field in table.physical.fields() {
        column(field)?;
    }

    let columns = table.schema.fields().iter().map(column).collect::<Result<Vec<_>>>()?;
    Ok(Arc::new(DatagenSource {
        schema: table.schema.clone(),
        columns: columns.into(),
        rows,
        rate,
        starts_now: options.text("start-time").is_none_or(super::nexmark::is_now),
        agreed: OnceLock::new(),
    }))
}

#[derive(Debug, Clone)]
struct DatagenSource {
    schema: SchemaRef,
    columns: Arc<[Column]>,
    rows: Option<u64>,
    /// Rows per second; 0: unlimited.
    rate: u64,
    /// Whether `start-time` is `now`.
    starts_now: bool,
    /// Replaces `columns` when several workers have agreed on `now`.
    agreed: OnceLock<Arc<[Column]>>,
}

impl PlannedSource for DatagenSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.ring = Ring::Core;
        capabilities.is_bounded = self.rows.is_some();
        capabilities.is_append_only = true;
        capabilities.supports_workers = true;
        capabilities.resumable = Some(self);
        capabilities.known_input = Some(self);
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        if let Some(now_us) = run.agreed_now_us().filter(|_| self.starts_now) {
            let mut columns = self.columns.to_vec();
            // Whole milliseconds, like every other start time.
            for column in &mut columns {
                column.set_start(now_us / 1000 * 1000);
            }
            self.agreed.get_or_init(|| columns.into());
        }

        Ok(())
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(DatagenReader {
            source: Self { columns: self.agreed.get().unwrap_or(&self.columns).clone(), ..self.clone() },
            split: SplitId(u32::from(init.core.0)),
            blocks: Blocks::new(BLOCK_ROWS, init),
            since: None,
            finished: false,
            numbers: Vec::new(),
        }))
    }
}

impl Resumable for DatagenSource {
    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        blocks::redistribute(positions, BLOCK_ROWS, cores)
    }
}

impl KnownInput for DatagenSource {
    fn rows_hint(&self) -> Option<u64> {
        self.rows
    }
}

struct DatagenReader {
    source: DatagenSource,
    split: SplitId,
    blocks: Blocks,
    /// The time of the first poll.
    since: Option<Instant>,
    finished: bool,
    /// Reused to avoid allocation.
    numbers: Vec<u64>,
}

impl SourceReader for DatagenReader {
    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        changed.push(self.blocks.entry());
    }

    fn resume(&mut self, position: &Position) -> Result<()> {
        self.blocks.resume(position)
    }

    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if self.finished {
            return Ok(SourcePoll::Finished);
        }

        let since = *self.since.get_or_insert_with(|| {
            out.push(SourceEvent::SplitOpened(self.split));
            Instant::now()
        });

        // Beyond this, row numbers of other cores' blocks would overflow; at 10⁹ rows a second it takes centuries.
        let limit = self.source.rows.unwrap_or(u64::MAX / 2);
        if self.blocks.next() >= limit {
            self.finished = true;
            out.push(SourceEvent::SplitFinished(self.split));
            return Ok(SourcePoll::Finished);
        }

        let due = match self.source.rate {
            0 => u64::MAX,
            rate => u64::try_from(since.elapsed().as_nanos() * u128::from(rate) / 1_000_000_000)
                .unwrap_or(u64::MAX)
                .saturating_add(self.blocks.paced_from),
        };

        let numbers = self.blocks.take(rows_max.max(1) as u64, limit.min(due));
        if numbers.is_empty() {
            return Ok(SourcePoll::Idle);
        }

        self.numbers.clear();
        self.numbers.extend(numbers);

        let columns = self.source.columns.iter().map(|column| column.build(&self.numbers)).collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(self.numbers.len()));
        let rows =
            RecordBatch::try_new_with_options(self.source.schema.clone(), columns, &options).map_err(Diagnostic::internal)?;
        let weights = Weights::Ones(rows.num_rows());
        out.push(SourceEvent::Rows(SourceBatch { split: self.split, rows, weights, rejected: Vec::new() }));
        Ok(SourcePoll::More)
    }
}

#[cfg(test)]
mod tests;

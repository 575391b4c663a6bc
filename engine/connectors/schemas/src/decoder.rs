//! Logic shared by all decoders: schema lookup, row counting, and rejection of bad records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use tiderace_base::batch::Weights;
use tiderace_base::error::{Code, Result};
use tiderace_base::record_stamp::RowImage;
use tiderace_connect::connect::Rejected;
use tiderace_connect::format::Decoded;
use tiderace_connect::format::columns::{Decode, FieldSet, flaw};
use tiderace_connect::format::filter::RowFilter;
use tiderace_connect::format::records::{Decoders, RecordDecoder, RecordTable};
use tiderace_connect::format::stage::Stage;

use crate::datum::settle;
use crate::framing::{Framing, leading_id};
use crate::options::FormatOptions;
use crate::registry::{Language, Registered, Registry, RequestStatus, SCHEMAS_MAX, SchemaCache, SchemaId, Subject};

/// Reads records of one schema.
pub trait RowReader: Send {
    /// Appends rows, and a weight for each. After an error the caller drops what was appended.
    fn read(&mut self, record: &[u8], fields: &mut FieldSet, weights: &mut Vec<i64>) -> Decode<()>;
    /// Whether [`Self::stage`] can succeed.
    fn can_stage(&self) -> bool {
        false
    }
    /// Reads a record of `input` as one inserted row; `None` leaves it to [`Self::read`].
    fn stage(&self, _input: &[u8], _record: Range<usize>, _stage: &mut Stage<'_>) -> Option<()> {
        None
    }
    /// Like [`Self::read`]; see [`RecordDecoder::push_upsert`].
    fn read_upsert(&mut self, record: &[u8], fields: &mut FieldSet, weights: &mut Vec<i64>) -> Decode<Option<Vec<usize>>> {
        self.read(record, fields, weights).map(|()| None)
    }
    /// See [`RecordDecoder::row_images`].
    fn row_images(&self, _record: &[u8], _images: &mut Vec<RowImage>) -> Decode<()> {
        Ok(())
    }
}

/// A reader, or why the schema can't be used.
pub type Compiled = Result<Box<dyn RowReader>, String>;

/// The state of a batch, apart from its columns.
#[derive(Clone, Default)]
pub struct Tally {
    record_bytes_max: usize,
    /// The weights of the valid rows.
    pub weights: Vec<i64>,
    ordinals: Vec<i64>,
    rejected: Vec<Rejected>,
    /// Rows in the columns, bad ones too.
    rows: usize,
}

impl Tally {
    pub fn new(options: FormatOptions<'_>) -> Result<Self> {
        Ok(Self { record_bytes_max: options.record_bytes_max()?, ..Self::default() })
    }

    pub fn check_size(&self, record: &[u8]) -> Decode<()> {
        if record.len() <= self.record_bytes_max {
            return Ok(());
        }
        flaw(
            Code::RecordTooLong,
            format!("the record has {} bytes, but 'max-record-size' is {}", record.len(), self.record_bytes_max),
        )
    }

    /// Ends a record.
    pub fn note(&mut self, fields: &mut FieldSet, ordinal: u64, record: &[u8], answer: Decode<()>) {
        if let Err(flaw) = answer {
            for column in &mut fields.columns {
                settle(column);
            }
            fields.kill_from(self.rows);
            self.weights.truncate(self.ordinals.len());

            let raw = BASE64_STANDARD.encode(&record[..record.len().min(Rejected::RAW_BYTES_MAX / 4 * 3)]);
            self.rejected.push(Rejected {
                code: flaw.code,
                message: flaw.message,
                origin: String::new(),
                position: Some(ordinal),
                raw,
            });
        }

        self.ordinals.resize(self.weights.len(), ordinal as i64);
        self.rows = fields.rows();
    }

    pub fn finish(&mut self, fields: &mut FieldSet) -> Result<Decoded> {
        let empty = Self { record_bytes_max: self.record_bytes_max, ..Self::default() };
        let Self { weights, ordinals, rejected, .. } = std::mem::replace(self, empty);
        Ok(Decoded { rows: fields.finish()?, weights: Weights::from_vec(weights), lines: ordinals, rejected })
    }
}

/// For records that all have one schema.
pub fn bare(
    table: &RecordTable<'_>,
    options: FormatOptions<'_>,
    reader: impl Fn() -> Result<Box<dyn RowReader>> + Send + Sync + 'static,
) -> Result<Decoders> {
    decoders(table, options, move || reader().map(Readers::One))
}

/// For records that name their schema.
pub fn framed(
    table: &RecordTable<'_>,
    options: FormatOptions<'_>,
    language: Language,
    compile: impl Fn(&Registered) -> Compiled + Send + Sync + 'static,
) -> Result<Decoders> {
    options.pass_over(Subject::OPTIONS);
    let cache = Arc::new(SchemaCache::new(Registry::read(options)?, Subject::of_source(table, options)));
    let compile: Compile = Arc::new(move |schema| schema.must_be(language).and_then(|()| compile(schema)));
    decoders(table, options, move || {
        Ok(Readers::ById { language, cache: cache.clone(), compile: compile.clone(), known: BTreeMap::new() })
    })
}

fn decoders(
    table: &RecordTable<'_>,
    options: FormatOptions<'_>,
    readers: impl Fn() -> Result<Readers> + Send + Sync + 'static,
) -> Result<Decoders> {
    let schema = table.schema.clone();
    let tally = Tally::new(options)?;
    FieldSet::new(&schema)?;

    Ok(Arc::new(move || {
        Ok(Box::new(Decoder {
            readers: readers()?,
            fields: FieldSet::new(&schema)?,
            tally: tally.clone(),
            framing: Framing::default(),
        }))
    }))
}

type Compile = Arc<dyn Fn(&Registered) -> Compiled + Send + Sync>;

enum Readers {
    One(Box<dyn RowReader>),
    ById { language: Language, cache: Arc<SchemaCache>, compile: Compile, known: BTreeMap<SchemaId, Compiled> },
}

impl Readers {
    /// The reader of a record's schema, and the record after its schema id.
    fn of<'r>(&mut self, record: &'r [u8], framing: &'r mut Framing) -> Decode<(&mut Box<dyn RowReader>, &'r [u8])> {
        let known = match self {
            Self::One(reader) => return Ok((reader, record)),
            Self::ById { known, .. } => known,
        };

        let (id, rest) = framing.split(record)?;
        match known.get_mut(&id) {
            Some(Ok(reader)) => Ok((reader, rest)),
            Some(Err(why)) => flaw(Code::UnusableSchema, format!("cannot use the record's schema {id}: {why}")),
            None => flaw(Code::UnusableSchema, format!("the record's schema {id} was not found in the registry")),
        }
    }

    /// The reader that can stage a record without a schema header, and the record after its schema id.
    fn staging(&self, input: &[u8], record: &Range<usize>) -> Option<(&dyn RowReader, Range<usize>)> {
        let (reader, start) = match self {
            Self::One(reader) => (reader, record.start),
            Self::ById { known, .. } => {
                let (id, rest) = leading_id(input.get(record.clone())?)?;
                (known.get(&id)?.as_ref().ok()?, record.end - rest.len())
            }
        };
        reader.can_stage().then_some((&**reader, start..record.end))
    }
}

struct Decoder {
    readers: Readers,
    fields: FieldSet,
    tally: Tally,
    framing: Framing,
}

impl Decoder {
    fn decode(&mut self, ordinal: u64, record: &[u8], is_upsert: bool) -> Option<Vec<usize>> {
        let mut lacking = None;
        let answer = self.read(record, is_upsert).map(|read| lacking = read);
        self.tally.note(&mut self.fields, ordinal, record, answer);
        lacking
    }

    fn read(&mut self, record: &[u8], is_upsert: bool) -> Decode<Option<Vec<usize>>> {
        self.tally.check_size(record)?;
        let (reader, rest) = self.readers.of(record, &mut self.framing)?;
        let fields = &mut self.fields;
        let weights = &mut self.tally.weights;
        if is_upsert { reader.read_upsert(rest, fields, weights) } else { reader.read(rest, fields, weights).map(|()| None) }
    }
}

impl RecordDecoder for Decoder {
    fn reads_schema_header(&self) -> bool {
        matches!(self.readers, Readers::ById { .. })
    }

    fn set_schema_header(&mut self, header: Option<&[u8]>) {
        self.framing.set_header(header);
    }

    fn waits_for(&mut self, record: &[u8]) -> Result<Option<String>> {
        if let Readers::ById { cache, compile, known, .. } = &mut self.readers
            && let Ok((id, _)) = self.framing.split(record)
            && !known.contains_key(&id)
        {
            match cache.get(id)? {
                RequestStatus::Pending(registry) => return Ok(Some(format!("schema {id} from {registry}"))),
                RequestStatus::Ready(None) => {}
                RequestStatus::Ready(Some(schema)) => {
                    if known.len() == SCHEMAS_MAX {
                        known.pop_first();
                    }
                    known.insert(id, compile(&schema));
                }
            }
        }

        Ok(None)
    }

    fn push(&mut self, ordinal: u64, record: &[u8]) {
        self.decode(ordinal, record, false);
    }

    fn push_run(&mut self, first: u64, input: &[u8], records: &[Range<usize>]) -> usize {
        let Self { readers, fields, tally, .. } = self;
        let fitting = records.iter().take_while(|record| record.len() <= tally.record_bytes_max);
        let mut records = fitting.map_while(|record| readers.staging(input, record)).peekable();
        let count = records
            .peek()
            .and_then(|_| Stage::new(input, fields))
            .map_or(0, |mut stage| records.map_while(|(reader, record)| reader.stage(input, record, &mut stage)).count());
        tally.ordinals.extend(first as i64..first as i64 + count as i64);
        tally.weights.resize(tally.ordinals.len(), 1);
        tally.rows = fields.rows();
        count
    }

    fn set_filter(&mut self, filter: &RowFilter) -> bool {
        self.fields.set_filter(filter);
        match &self.readers {
            Readers::One(reader) => reader.can_stage(),
            Readers::ById { language, .. } => *language == crate::avro::AVRO,
        }
    }

    fn push_upsert(&mut self, ordinal: u64, record: &[u8]) -> Option<Vec<usize>> {
        self.decode(ordinal, record, true)
    }

    fn row_images(&mut self, record: &[u8], images: &mut Vec<RowImage>) {
        // A record that was decoded has no flaw, and its rows could do without images.
        let _ = self.readers.of(record, &mut self.framing).and_then(|(reader, rest)| reader.row_images(rest, images));
    }

    fn finish(&mut self) -> Result<Decoded> {
        self.tally.finish(&mut self.fields)
    }
}

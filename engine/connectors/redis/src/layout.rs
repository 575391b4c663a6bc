//! How a table's rows are stored. Lookups and the sink share it, so each reads what the other writes.

use std::sync::Arc;

use arrow::datatypes::{Field, Schema, SchemaRef};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{Options, TableSpec};
use tiderace_connect::format::cells::check_type;
use tiderace_connect::format::columns::sql_type;
use tiderace_connect::format::records::{RecordFormat, RecordTable};

use crate::key::RESERVED_PREFIX;
use crate::options::{DATA_TYPE, DATA_TYPES, FORMAT, FORMATS, KEY_PREFIX};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Encoding {
    /// A hash with a field for each column that isn't NULL.
    Hash,
    /// A string with the text of the only value column.
    Raw,
    /// A string with a record of the value columns.
    Record(&'static RecordFormat),
}

#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) prefix: String,
    pub(crate) encoding: Encoding,
    pub(crate) schema: SchemaRef,
    /// The columns of the primary key in its order, and the others, as indexes into `schema`.
    pub(crate) key: Vec<usize>,
    pub(crate) values: Vec<usize>,
    /// All value columns, including those that a lookup doesn't read.
    declared_values: SchemaRef,
}

fn unsupported(message: impl Into<String>, hint: &str) -> Diagnostic {
    Diagnostic::new(Code::UnsupportedSchema, message).hint(hint)
}

impl Layout {
    pub(crate) fn read(table: &TableSpec<'_>) -> Result<Self> {
        let options = table.options;
        let schema = table.schema.clone();
        let key = table.primary_key.clone();
        if key.is_empty() {
            return Err(unsupported("connector 'redis' requires a primary key", "add PRIMARY KEY (…) NOT ENFORCED"));
        }

        for at in &key {
            check_key(schema.field(*at))?;
        }

        let prefix = options.parsed(KEY_PREFIX, "text", |_| options.text(KEY_PREFIX))?.unwrap_or_default().to_owned();
        if prefix.starts_with(RESERVED_PREFIX) {
            return Err(options.invalid(KEY_PREFIX, format!("cannot begin with '{RESERVED_PREFIX}', which is reserved")));
        }

        let declared =
            table.physical.fields().iter().filter(|field| key.iter().all(|at| schema.field(*at).name() != field.name()));
        let declared_values = Arc::new(Schema::new(declared.cloned().collect::<Vec<_>>()));
        let encoding = read_encoding(options)?;
        check_values(encoding, &declared_values)?;

        let values = (0..schema.fields().len()).filter(|at| !key.contains(at)).collect();
        Ok(Self { prefix, encoding, schema, key, values, declared_values })
    }

    pub(crate) fn value_schema(&self) -> SchemaRef {
        Arc::new(Schema::new(self.values.iter().map(|at| self.schema.fields()[*at].clone()).collect::<Vec<_>>()))
    }

    /// The value columns, as a format sees them.
    pub(crate) fn record_table<'a>(&self, options: &'a Options) -> RecordTable<'a> {
        let schema = self.value_schema();
        let declared = self.declared_values.clone();
        RecordTable { schema, declared, metadata: Vec::new(), is_key: false, topic: None, options }
    }

    /// Names the table's keys in messages. Checkpoints store the text, so it must not change.
    pub(crate) fn target(&self) -> String {
        format!("Redis key prefix '{}'", self.prefix)
    }
}

fn read_encoding(options: &Options) -> Result<Encoding> {
    let data_type = options.choice(DATA_TYPE, DATA_TYPES).map_err(|error| {
        error.hint("lists, sets, streams and increments are not supported: each row replaces the whole value of its key")
    })?;
    match (data_type, options.choice(FORMAT, FORMATS)?) {
        (Some("hash"), None) => Ok(Encoding::Hash),
        (Some("hash"), Some(_)) => Err(options.invalid(FORMAT, "does not apply to a hash").hint("remove the option")),
        (_, None) => Err(Diagnostic::new(Code::MissingOption, format!("option '{FORMAT}' is missing"))
            .hint(format!("set it to one of {}, or set '{DATA_TYPE}' = 'hash'", FORMATS.join(", ")))),
        (_, Some("raw")) => Ok(Encoding::Raw),
        (_, Some(name)) => {
            options.connectors().format(name).map(Encoding::Record).ok_or_else(|| options.invalid(FORMAT, "is not available"))
        }
    }
}

/// Equal keys must have one spelling, which 0.0 and -0.0 don't.
fn check_key(field: &Field) -> Result<()> {
    if field.data_type().is_floating() || field.data_type().is_nested() {
        let message = format!("column '{}' of type {} cannot be part of a Redis key", field.name(), sql_type(field));
        return Err(unsupported(message, "use a string, an integer or a DECIMAL"));
    }
    check_type(field, false)
}

fn check_values(encoding: Encoding, values: &Schema) -> Result<()> {
    const USE_JSON: &str = "use 'data-type' = 'string' with 'format' = 'json'";

    match (encoding, values.fields().len()) {
        (Encoding::Raw | Encoding::Record(_), 0) => {
            Err(unsupported("a Redis string needs a column outside the primary key", "add one, or use 'data-type' = 'hash'"))
        }
        (Encoding::Raw, 2..) => Err(unsupported("format 'raw' requires exactly one column outside the primary key", USE_JSON)),
        (Encoding::Record(_), _) => Ok(()),
        _ => values.fields().iter().try_for_each(|field| check_type(field, false).map_err(|error| error.hint(USE_JSON))),
    }
}

//! A change as the commands that replace or delete its key. Repeating them is harmless, and no existing value makes them fail.
//!
//! ```text
//! record = "RESP", the number of commands u8, the commands
//! ```

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{Changes, Rejected, RowKind};
use tiderace_connect::format::cells::row_json;
use tiderace_connect::format::records::{RecordEncoder, Records};

use super::settings::Settings;
use crate::client::Commands;
use crate::key::{Keys, Printer, RESERVED_PREFIX};
use crate::layout::Encoding;

const TAG: &[u8] = b"RESP";
const ROW_BYTES_MAX: usize = 32 << 20;

/// Adds the commands of a record to a pipeline.
pub(super) fn append(record: &[u8], commands: &mut Commands) -> Result<()> {
    let Some([count, bytes @ ..]) = record.strip_prefix(TAG) else {
        return Err(Diagnostic::new(Code::CheckpointMismatch, "the outbox has unpublished rows that were not written for Redis")
            .hint("resume once with the job's previous SQL, which publishes them; then make the change"));
    };
    commands.bytes.extend_from_slice(bytes);
    commands.count += usize::from(*count);
    Ok(())
}

/// The key that a record replaces or deletes: the first argument of its first command.
pub(super) fn key(record: &[u8]) -> Result<&[u8]> {
    let find = || {
        // The lines before it have the count of arguments, the length of the command's name, that name, and the key's length.
        let mut lines = record.get(TAG.len() + 1..)?.splitn(5, |byte| *byte == b'\n');
        let length = str::from_utf8(lines.nth(3)?.strip_prefix(b"$")?.trim_ascii_end()).ok()?.parse().ok()?;
        lines.next()?.get(..length)
    };
    find().ok_or_else(|| Diagnostic::internal("a record of the outbox has no key"))
}

/// Passes the parts of each change's record to `emit`; returns the rows that can't be stored.
pub(super) fn encode(
    settings: &Settings,
    encoder: Option<&mut Box<dyn RecordEncoder>>,
    Changes { rows, kinds }: &Changes,
    mut emit: impl FnMut(&[&[u8]]) -> Result<()>,
) -> Result<Vec<Rejected>> {
    let layout = &settings.layout;
    let mut values = match (encoder, layout.encoding) {
        (Some(encoder), _) => {
            let mut records = Records::default();
            encoder.encode(&rows.project(&layout.values).map_err(Diagnostic::internal)?, None, &mut records)?;
            Values::Records(records)
        }
        (None, Encoding::Hash) => {
            let fields = layout.schema.fields().iter().enumerate();
            Values::Fields(fields.map(|(at, field)| Ok((field.name().as_str(), Printer::new(rows, at)?))).collect::<Result<_>>()?)
        }
        (None, _) => Values::Raw(Printer::new(rows, layout.values[0])?),
    };

    let mut keys = Keys::new(&layout.prefix, rows, &layout.key)?;
    let mut commands = Commands::default();
    let mut rejected = Vec::new();
    for row in 0..rows.num_rows() {
        let (code, message) = match keys.get(row) {
            None => (Code::MissingField, "a column of the primary key is NULL".to_owned()),
            Some(key) if key.starts_with(RESERVED_PREFIX.as_bytes()) => {
                (Code::BadRecord, format!("keys that begin with '{RESERVED_PREFIX}' are reserved; set 'key-prefix'"))
            }
            Some(key) => {
                commands.clear();
                if kinds.as_ref().is_some_and(|kinds| kinds[row] == RowKind::Delete) {
                    commands.push::<&[u8]>(&[b"DEL", key]);
                } else {
                    values.replace(key, row, settings.ttl_ms.as_deref(), &mut commands);
                }

                if commands.bytes.len() <= ROW_BYTES_MAX {
                    emit(&[TAG, &[commands.count as u8], &commands.bytes])?;
                    continue;
                }

                (Code::RecordTooLong, format!("the row exceeds the limit of {} MiB", ROW_BYTES_MAX >> 20))
            }
        };

        let raw =
            row_json(rows.schema_ref().fields().iter().map(AsRef::as_ref).zip(rows.columns()), row, Rejected::RAW_BYTES_MAX);
        rejected.push(Rejected { code, message, origin: layout.target(), position: None, raw });
    }

    Ok(rejected)
}

enum Values<'a> {
    /// All columns: with those of the key a hash is never empty, which Redis can't store.
    Fields(Vec<(&'a str, Printer)>),
    Raw(Printer),
    Records(Records),
}

impl Values<'_> {
    fn replace(&mut self, key: &[u8], row: usize, ttl_ms: Option<&str>, commands: &mut Commands) {
        let value = match self {
            Self::Fields(fields) => return replace_hash(key, fields, row, ttl_ms, commands),
            Self::Raw(column) => column.get(row),
            Self::Records(records) => records.get(row),
        };

        match (value, ttl_ms) {
            (Some(value), Some(ttl_ms)) => commands.push::<&[u8]>(&[b"SET", key, value, b"PX", ttl_ms.as_bytes()]),
            (Some(value), None) => commands.push::<&[u8]>(&[b"SET", key, value]),
            (None, _) => commands.push::<&[u8]>(&[b"DEL", key]),
        }
    }
}

fn replace_hash(key: &[u8], fields: &mut [(&str, Printer)], row: usize, ttl_ms: Option<&str>, commands: &mut Commands) {
    let mut set: Vec<&[u8]> = Vec::with_capacity(2 + 2 * fields.len());
    set.extend([b"HSET", key]);
    set.extend(fields.iter_mut().filter_map(|(name, column)| Some([name.as_bytes(), column.get(row)?])).flatten());

    // Removes the fields that have become NULL, and a value of another type.
    commands.push::<&[u8]>(&[b"DEL", key]);
    commands.push(&set);
    if let Some(ttl_ms) = ttl_ms {
        commands.push::<&[u8]>(&[b"PEXPIRE", key, ttl_ms.as_bytes()]);
    }
}

//! The fields of JSON records, whether they are one per line, over several lines or in one array.

use serde::de::IgnoredAny;

use super::given::Given;
use super::kind::Kind;
use super::texts::Texts;
use super::{Column, Sample};
use crate::error::Result;
use crate::format::json::Scanner;
use crate::format::{RECORD_BYTES_DEFAULT, RECORD_BYTES_MAX};

/// An object with more distinct keys than this is inferred as a MAP.
const FIELDS_MAX: usize = 200;
/// The maximum number of fields per record.
const COLUMNS_MAX: usize = 10_000;
/// The maximum number of fields that get a note.
const NOTES_MAX: usize = 5;

/// The value types seen in a field.
#[derive(Clone, Debug, Default)]
struct Shape {
    has_boolean: bool,
    has_number: bool,
    numbers: Texts,
    has_text: bool,
    texts: Texts,
    elements: Option<Box<Shape>>,
    fields: Option<Fields>,
}

#[derive(Clone, Debug, Default)]
struct Fields {
    named: Vec<(String, Shape)>,
    /// The last field seen; the next one usually follows it.
    last: usize,
}

impl Fields {
    fn get(&mut self, name: &str, most: usize) -> Option<&mut Shape> {
        let next = self.last + 1;
        let found = match self.named.get(next) {
            Some((known, _)) if known == name => Some(next),
            _ => self.named.iter().position(|(known, _)| known == name),
        };
        let at = match found {
            Some(at) => at,
            None if self.named.len() >= most => return None,
            None => {
                self.named.push((name.to_owned(), Shape::default()));
                self.named.len() - 1
            }
        };
        self.last = at;
        Some(&mut self.named[at].1)
    }
}

impl Shape {
    /// Consumes the next value. `None` if it is invalid or incomplete.
    fn read(&mut self, scanner: &mut Scanner<'_>, scratch: &mut String, depth: usize, most: usize) -> Option<()> {
        match scanner.peek()? {
            b'"' => {
                let text = scanner.string(scratch).ok()?;
                self.has_text = true;
                self.texts.add(text);
            }
            b'-' | b'0'..=b'9' => {
                let text = scanner.number().ok()?;
                self.has_number = true;
                // In JSON, 1E5 is always a number.
                self.numbers.add(if text.contains(['e', 'E']) { "1.5" } else { text });
            }
            b't' => {
                scanner.word("true").ok()?;
                self.has_boolean = true;
            }
            b'f' => {
                scanner.word("false").ok()?;
                self.has_boolean = true;
            }
            b'n' => scanner.word("null").ok()?,
            b'[' => {
                let elements = self.elements.get_or_insert_default();
                let mut is_first = scanner.open(b'[', depth).ok()?;
                while scanner.next_item(b']', &mut is_first).ok()? {
                    elements.read(scanner, scratch, depth + 1, FIELDS_MAX + 1)?;
                }
            }
            b'{' => {
                let fields = self.fields.get_or_insert_default();
                let mut is_first = scanner.open(b'{', depth).ok()?;
                while scanner.next_item(b'}', &mut is_first).ok()? {
                    let name = scanner.name(scratch).ok()?;
                    match fields.get(name, most) {
                        Some(field) => field.read(scanner, scratch, depth + 1, FIELDS_MAX + 1)?,
                        None => {
                            scanner.skip(depth + 1, scratch).ok()?;
                        }
                    }
                }
            }
            _ => return None,
        }

        Some(())
    }

    /// Reports each field at or below `name` that would sort as text although it holds numbers or dates.
    fn explain_text(&self, name: &str, report: &mut dyn FnMut(&str, &str)) {
        if self.has_number && self.has_text {
            report(name, "because it mixes numbers and strings; CAST converts it, and TRY_CAST turns other strings into NULL");
        } else if let Kind::LocalTime(patterns) = self.texts.kind(self.texts.null_words())
            && let Some(conversion) = patterns.conversion(name)
        {
            report(name, &format!("because its dates are not in ISO format; convert them with {conversion}"));
        } else if self.texts.has_ambiguous_dates() {
            report(name, "because the order of day and month is ambiguous; TO_DATE takes a pattern such as 'd/M/yyyy'");
        }

        for (field, shape) in self.fields.iter().flat_map(|fields| &fields.named) {
            shape.explain_text(&format!("{name}.{field}"), report);
        }
    }

    fn kind(&self) -> Kind {
        let mut kinds = Vec::new();
        if self.has_boolean {
            kinds.push(Kind::Boolean);
        }

        if self.has_number {
            kinds.push(self.numbers.kind(Default::default()));
        }

        if self.has_text {
            // An empty string is a value here, so it rules out a date.
            kinds.push(self.texts.kind_in_json());
        }

        if let Some(elements) = &self.elements {
            kinds.push(Kind::List(Box::new(elements.kind())));
        }

        if let Some(fields) = &self.fields {
            let fields: Vec<(String, Kind)> = fields.named.iter().map(|(name, shape)| (name.clone(), shape.kind())).collect();
            kinds.push(if fields.len() > FIELDS_MAX {
                Kind::Map(Box::new(fields.into_iter().fold(Kind::Unknown, |all, (_, kind)| all.or(kind))))
            } else {
                Kind::Row(fields)
            });
        }

        match kinds.len() {
            0 => Kind::Unknown,
            1 => kinds.remove(0),
            _ => Kind::Text,
        }
    }
}

/// The inference result for one file.
pub struct Found {
    pub columns: Vec<Column>,
    /// Fields that are read as text although they look like numbers or dates.
    pub notes: Vec<String>,
    /// Whether a record exceeds the default `max-record-size`.
    pub has_long_record: bool,
}

/// Infers columns from the records of a file.
pub fn inspect(sample: Sample<'_>, given: &Given) -> Result<Found> {
    let Sample { path, content, mut text, bytes } = sample;
    let mut record = Shape::default();
    let mut scratch = String::new();
    let mut longest = 0;

    while !content.is_at_end() && text.len() <= RECORD_BYTES_MAX && ends_in_first_record(&text) {
        content.read(path, text.len(), &mut text)?;
    }

    loop {
        let used = read_records(&text, content.is_at_end(), &mut record, &mut scratch, &mut longest);
        if content.is_at_end() || !given.looks_at_all {
            longest = longest.max(text.len() - used);
            break;
        }
        text.drain(..used);
        content.read(path, bytes, &mut text)?;
    }

    let fields = record.fields.unwrap_or_default().named;
    let mut notes = Vec::new();
    for (name, shape) in fields.iter().filter(|(name, _)| given.types.iter().all(|(other, _)| other != name)) {
        shape.explain_text(name, &mut |name, reason| {
            if notes.len() < NOTES_MAX {
                notes.push(format!("'{}': `{name}` is read as text {reason}", path.display()));
            }
        });
    }

    let columns = fields.into_iter().map(|(name, shape)| Column { name, kind: shape.kind() }).collect();
    Ok(Found { columns, notes, has_long_record: longest > RECORD_BYTES_DEFAULT })
}

/// Whether `text` is valid JSON so far, but its first record is incomplete.
fn ends_in_first_record(text: &str) -> bool {
    let first = text.trim_start_matches(|ch: char| ch.is_whitespace() || ch == '[');
    first.starts_with('{') && serde_json::from_str::<IgnoredAny>(first).is_err_and(|error| error.is_eof())
}

/// Samples all complete records of `text`; returns where they end.
fn read_records(text: &str, is_last: bool, record: &mut Shape, scratch: &mut String, longest: &mut usize) -> usize {
    let mut at = 0;
    while let Some(next) = text[at..].find(|c: char| !c.is_whitespace() && !matches!(c, ',' | ']')) {
        let begin = at + next;
        // The array around the records.
        if text.as_bytes()[begin] == b'[' {
            at = begin + 1;
            continue;
        }

        let mut scanner = Scanner::new(&text[begin..]);
        let is_whole = text.as_bytes()[begin] == b'{' && record.read(&mut scanner, scratch, 0, COLUMNS_MAX).is_some();
        if is_whole {
            *longest = scanner.place().max(*longest);
            at = begin + scanner.place();
            continue;
        }

        // Truncated or invalid: the decoder will report it.
        match text[begin..].find('\n') {
            Some(end) if is_last || text[begin + end..].len() > 1 << 20 || scanner.peek().is_some() => at = begin + end + 1,
            _ => return begin,
        }
    }

    text.len()
}

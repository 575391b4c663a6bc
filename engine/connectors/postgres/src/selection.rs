//! The condition for the rows of a [`KeySelection`].

use arrow::datatypes::{DataType, Field};
use tiderace_connect::connect::key_selection::{KeyColumn, KeySelection, Spelling};

use crate::catalog::{Attribute, NUMERIC, PADDED_TEXT};
use crate::connection::{identifier, list, literal};
use crate::values::Printer;

// The OIDs of types.
const BYTEA: u32 = 17;
const INTEGERS: [u32; 3] = [20, 21, 23];
const TEXTS: [u32; 2] = [25, 1043];
const DATE: u32 = 1082;
const TIME: u32 = 1083;
const TIMESTAMPS: [u32; 2] = [1114, 1184];
const UUID: u32 = 2950;

/// A condition on the table with the alias `t`; `None` if all rows must be read. `find` gives the attribute of a declared column.
pub fn condition<'a>(keys: &KeySelection, find: impl Fn(&str) -> Option<&'a Attribute>) -> Option<String> {
    let mut names = Vec::new();
    let mut printers = Vec::new();
    for key in keys.columns() {
        if let Some(attribute) = find(&key.name)
            && let Some(cast) = cast_for(key, attribute)
        {
            let field = Field::new(&key.name, key.values.data_type().clone(), false);
            names.push(format!("t.{}", identifier(&attribute.name)));
            printers.push((Printer::new(&field, &key.values, attribute.form).ok()?, cast));
        }
    }

    if names.is_empty() {
        return None;
    }

    let mut text = String::new();
    let tuples = (0..keys.columns()[0].values.len()).map(|row| {
        let values = printers.iter().map(|(printer, cast)| {
            text.clear();
            printer.print(row, &mut text);
            format!("{}::{cast}", literal(&text))
        });
        format!("({})", list(values))
    });
    Some(format!("({}) IN (VALUES {})", list(names), list(tuples)))
}

/// The type as which the keys equal all stored values that are read as them, if there is one.
fn cast_for<'a>(key: &KeyColumn, attribute: &'a Attribute) -> Option<&'a str> {
    let (oid, modifier) = attribute.kind;
    let has_no_finer_times = if modifier < 0 { 6 } else { modifier } <= i32::from(key.time_digits);

    let is_exact = match (key.values.data_type(), key.spelling) {
        (_, Spelling::Exact | Spelling::Uuid) if oid == UUID => key.all_texts(is_uuid),
        (kind, Spelling::Exact | Spelling::Padded) if oid == PADDED_TEXT => kind.is_string(),
        (_, Spelling::Padded | Spelling::Uuid) => false,
        // A key of the other side may be out of the column's range.
        (kind, _) if kind.is_integer() => return INTEGERS.contains(&oid).then_some("int8"),
        (kind, _) if kind.is_string() => TEXTS.contains(&oid),
        // The modifier is 4 more than the precision and the scale in 16 bits each.
        (DataType::Decimal128(_, scale), _) => oid == NUMERIC && modifier >= 4 && (modifier - 4) & 0xffff <= i32::from(*scale),
        (DataType::Date32, _) => oid == DATE,
        (DataType::Time64(_), _) => oid == TIME && has_no_finer_times,
        (DataType::Timestamp(..), _) => TIMESTAMPS.contains(&oid) && has_no_finer_times,
        (DataType::Binary | DataType::LargeBinary | DataType::BinaryView, _) => oid == BYTEA,
        _ => false,
    };
    is_exact.then_some(attribute.cast.as_str())
}

fn is_uuid(text: &str) -> bool {
    let fits = |(at, byte): (usize, u8)| if matches!(at, 8 | 13 | 18 | 23) { byte == b'-' } else { byte.is_ascii_hexdigit() };
    text.len() == 36 && text.bytes().enumerate().all(fits)
}

//! Declared partition fields, such as `day(ts), bucket(16, id), country`.

use iceberg::spec::{PartitionSpec, Schema, Transform};
use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Token, Tokenizer};
use tiderace_base::error::{Code, Diagnostic, Result};

use crate::error::shorten;

/// `PARTITIONED BY` with a transform becomes this option.
pub(crate) const OPTION: &str = "partitioning";
pub(crate) const EXPECTED: &str = "a list of columns, or of year(c), month(c), day(c), hour(c), bucket(N, c) and truncate(N, c)";

pub(crate) struct Field {
    pub column: String,
    pub transform: Transform,
}

/// Also takes Spark's plurals, and the number after the column.
pub(crate) fn parse(text: &str) -> Option<Vec<Field>> {
    use Token::{Comma, LParen, Number, RParen, Whitespace, Word};

    let mut tokens = Tokenizer::new(&GenericDialect, text).tokenize().ok()?;
    tokens.retain(|token| !matches!(token, Whitespace(_)));
    tokens.push(Comma);

    let mut fields = Vec::new();
    let mut unread = &tokens[..];
    while !unread.is_empty() {
        let (name, column, number, rest) = match unread {
            [Word(column), Comma, rest @ ..] => ("identity", column, None, rest),
            [Word(name), LParen, Word(column), RParen, Comma, rest @ ..] => (&*name.value, column, None, rest),
            [Word(name), LParen, Number(number, _), Comma, Word(column), RParen, Comma, rest @ ..]
            | [Word(name), LParen, Word(column), Comma, Number(number, _), RParen, Comma, rest @ ..] => {
                (&*name.value, column, Some(number.parse::<i32>().ok()?.unsigned_abs()), rest)
            }
            _ => return None,
        };

        let transform = match (name.to_ascii_lowercase().as_str(), number) {
            ("identity", None) => Transform::Identity,
            ("year" | "years", None) => Transform::Year,
            ("month" | "months", None) => Transform::Month,
            ("day" | "days", None) => Transform::Day,
            ("hour" | "hours", None) => Transform::Hour,
            ("bucket", Some(count @ 1..)) => Transform::Bucket(count),
            ("truncate", Some(width @ 1..)) => Transform::Truncate(width),
            _ => return None,
        };
        fields.push(Field { column: column.value.clone(), transform });
        unread = rest;
    }

    Some(fields)
}

/// Names the fields as the reference implementation does.
pub(crate) fn bind<'a>(fields: impl IntoIterator<Item = &'a Field>, schema: &Schema) -> Result<PartitionSpec> {
    let mut spec = PartitionSpec::builder(schema.clone());
    for Field { column, transform } in fields {
        let refused = |reason: String| {
            Diagnostic::new(Code::UnsupportedSchema, format!("cannot partition by the {transform} of `{column}`: {reason}"))
                .hint("change PARTITIONED BY")
        };
        let columns = || schema.as_struct().fields().iter();
        let source =
            columns().find(|it| it.name == *column).or_else(|| columns().find(|it| it.name.eq_ignore_ascii_case(column)));
        let source = source.ok_or_else(|| refused("the table has no such physical column".to_owned()))?;
        transform.result_type(&source.field_type).map_err(|_| refused(format!("its type is {}", source.field_type)))?;

        let name = match transform {
            Transform::Identity => source.name.clone(),
            Transform::Bucket(_) => format!("{}_bucket", source.name),
            Transform::Truncate(_) => format!("{}_trunc", source.name),
            period => format!("{}_{period}", source.name),
        };
        spec = spec.add_partition_field(&source.name, name, *transform).map_err(|error| refused(shorten(error.message())))?;
    }

    spec.build().map_err(crate::metadata::schema::rejected)
}

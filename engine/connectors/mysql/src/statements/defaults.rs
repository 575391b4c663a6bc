//! The value that a table's rows get in a new column. The log has only the statement, and the catalog may have another default by now.

use tiderace_connect::connect::copy::is_number;

use super::Token::{self, Mark, Text, Word};
use super::Type;

pub enum Initial {
    Null,
    /// As the server prints it.
    Constant(String),
    /// It differs by row, or the server may have converted it.
    Unknown,
}

/// For a column with this type and these attributes.
pub fn initial_value(definition: &[Token]) -> Initial {
    let has = |keywords| definition.iter().any(|token| token.is(keywords));
    // Of two attributes the last one counts, and a condition has the same words.
    let count = |keyword| definition.iter().filter(|token| token.is(keyword)).count();
    let is_ambiguous = count("default") > 1 || has("not") && (count("null") != 1 || count("not") > 1 || has("check"));
    if has("as|auto_increment|serial|key") || is_ambiguous {
        return Initial::Unknown;
    }

    let kind = Type::parse(definition);
    let given = definition.split(|token| token.is("default")).nth(1);
    let given = given.filter(|tokens| !tokens.first().is_some_and(|first| first.is("null")));
    // A session may make a TIMESTAMP NOT NULL by default.
    let is_required =
        definition.windows(2).any(|pair| pair[0].is("not") && pair[1].is("null")) || kind.name == "timestamp" && !has("null");

    let value = match (given, kind.family()) {
        (None, _) if !is_required => return Initial::Null,
        (None, "int" | "decimal") => printed("0", &kind),
        (None, "char" | "text") => Some(String::new()),
        (None, _) => None,
        (Some(tokens), _) => literal(tokens).and_then(|text| printed(&text, &kind)),
    };
    value.map_or(Initial::Unknown, Initial::Constant)
}

/// The literal with which the tokens begin, unless more of an expression follows.
fn literal(tokens: &[Token]) -> Option<String> {
    let (sign, tokens) = if let [Mark('-'), rest @ ..] = tokens { ("-", rest) } else { ("", tokens) };
    let (text, rest) = match tokens {
        [Text(text), rest @ ..] => (text.clone(), rest),
        [word, rest @ ..] if word.is("true|false") => (u8::from(word.is("true")).to_string(), rest),
        [Word(whole), Mark('.'), Word(fraction), rest @ ..] => (format!("{whole}.{fraction}"), rest),
        [Word(whole), rest @ ..] => (whole.clone(), rest),
        _ => return None,
    };

    // A text column gets a number without its leading zeros.
    let is_plain = matches!(tokens[0], Text(_)) || is_canonical(&format!("{sign}{text}"));
    (is_plain && matches!(rest.first(), None | Some(Word(_)))).then(|| format!("{sign}{text}"))
}

/// Whether it is a number that the server prints like this.
fn is_canonical(text: &str) -> bool {
    let whole = text.trim_start_matches('-').split('.').next().unwrap_or_default();
    let is_negative_zero = text.starts_with('-') && text.bytes().all(|byte| matches!(byte, b'-' | b'0' | b'.'));
    is_number(text) && (whole == "0" || !whole.starts_with('0')) && !is_negative_zero
}

/// How a column of this type prints a literal; `None` if that takes the server.
fn printed(text: &str, kind: &Type) -> Option<String> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    // The log doesn't say in which character set a statement is. Trailing blanks may be cut.
    let is_plain_text = text.bytes().all(|byte| matches!(byte, b' '..=b'~')) && !text.ends_with(' ');
    let is_label = || !is_number(text) && kind.arguments.iter().any(|label| label == text);

    match kind.family() {
        "int" if is_canonical(text) && fraction.is_empty() => Some(text.to_owned()),
        "decimal" if is_canonical(text) => match kind.arguments.get(1).map_or(Ok(0), |scale| scale.parse::<usize>()).ok()? {
            scale if fraction.len() > scale => None,
            0 => Some(whole.to_owned()),
            scale => Some(format!("{whole}.{fraction:0<scale$}")),
        },
        "char" | "text" if is_plain_text => Some(text.to_owned()),
        "enum" if is_plain_text && is_label() => Some(text.to_owned()),
        _ => None,
    }
}

//! Accepts common non-standard JSON. Only tried after strict parsing fails, so valid records pay nothing.

use super::scan::Scanner;
use crate::format::names::{NameTable, Place, Target};
use crate::format::type_hints::column_name;

/// Non-finite numbers as Python and JavaScript write them; invalid in JSON.
const NUMBERS: [&str; 4] = ["NaN", "Infinity", "-Infinity", "+Infinity"];

/// Rewrites `text` as standard JSON: removes trailing commas, a byte order mark, and fields whose column another field names
/// exactly, and quotes [`NUMBERS`]. `None` if nothing changed.
pub fn relaxed(text: &str, names: &mut NameTable) -> Option<String> {
    let standard = standard(text);
    without_rivals(standard.as_deref().unwrap_or(text), names).or(standard)
}

/// A hint for invalid JSON, if the cause is recognisable.
pub fn advice(text: &str, is_file: bool) -> Option<&'static str> {
    let text = text.trim();
    let mut quotes = text.match_indices(r#"\\""#);
    if text.starts_with(r"\n") || quotes.any(|(at, quote)| text[at + quote.len()..].starts_with(char::is_alphanumeric)) {
        return is_file.then_some("PostgreSQL's COPY doubles backslashes: write the file with psql -At -c 'SELECT …' instead");
    }

    if !text.starts_with(['{', '[', '"']) {
        return is_file.then_some(
            "if it is a title, a note or a comment, remove it from the file; for delimited text, start a new job with 'format' = 'csv'",
        );
    }

    if text.contains(['\u{201c}', '\u{201d}', '\u{201e}']) {
        return Some("names and strings must use straight quotes");
    }

    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    has(&["{'", ": '", ": True", ": False", ": None"]).then_some("it looks like a printed Python value: write it with json.dumps")
}

/// Whether `text` has exactly the fields `schema` and `payload`, and the table has neither.
#[cold]
pub fn is_connect_envelope(text: &str, names: &mut NameTable) -> bool {
    let mut scanner = Scanner::new(text);
    let mut scratch = String::new();
    let mut scan = || {
        scanner.peek().filter(|first| *first == b'{')?;
        let mut is_first = scanner.open(b'{', 0).ok()?;
        let mut found = [false; 2];
        while scanner.next_item(b'}', &mut is_first).ok()? {
            let name = scanner.name(&mut scratch).ok()?;
            let index = ["schema", "payload"].iter().position(|known| *known == name)?;
            found[index] = names.find(&mut Place::default(), name) == Target::Extra;
            scanner.skip(1, &mut scratch).ok()?;
        }
        Some(found)
    };
    scan() == Some([true; 2])
}

/// The message for a file whose only record wraps the rows (`{"data": [{…}, …]}`) and names none of the table's columns.
pub fn around_rows(text: &str, names: &mut NameTable) -> Option<String> {
    let mut scanner = Scanner::new(text);
    let mut scratch = String::new();
    let mut inner = None;
    if scanner.peek() != Some(b'{') {
        return None;
    }

    let mut is_first = scanner.open(b'{', 0).ok()?;
    while scanner.next_item(b'}', &mut is_first).ok()? {
        let name = scanner.name(&mut scratch).ok()?.to_owned();
        if names.find(&mut Place::default(), &name) != Target::Extra {
            return None;
        }

        let value = scanner.skip(1, &mut scratch).ok()?;
        if value.starts_with('[') && value[1..].trim_start().starts_with('[') {
            let message = "the file is a single object with arrays of values: write one JSON object per row (in pandas: to_json(orient='records'))";
            return Some(message.to_owned());
        }

        let is_list = value.starts_with('[') && value[1..].trim_start().starts_with('{');
        if inner.is_none() && (is_list || value.starts_with('{')) {
            inner = Some((name.chars().take(80).collect::<String>(), is_list));
        }
    }

    let (field, is_list) = inner?;
    let name = column_name(&field);
    let instead = match is_list {
        true => {
            format!("declare it ARRAY<ROW<…>>, and expand it with CROSS JOIN UNNEST({name}) AS u (item), as in item.<column>")
        }
        false => format!("declare it ROW<…>, and write {name}.<column>"),
    };
    Some(format!("the file is a single object with none of the table's columns; they may be in its field '{field}': {instead}"))
}

fn standard(text: &str) -> Option<String> {
    let rest = text.strip_prefix('\u{feff}').unwrap_or(text);
    let bytes = rest.as_bytes();
    let mut out = String::with_capacity(text.len() + 16);
    let mut is_changed = rest.len() < text.len();
    let mut at = 0;
    let mut copied = 0;

    while let Some(byte) = bytes.get(at) {
        match byte {
            b'"' => at = end_of_string(bytes, at),
            b',' => {
                let next = bytes[at + 1..].iter().find(|byte| !byte.is_ascii_whitespace());
                if matches!(next, None | Some(b'}' | b']')) {
                    out.push_str(&rest[copied..at]);
                    copied = at + 1;
                    is_changed = true;
                }
                at += 1;
            }
            b'N' | b'I' | b'-' | b'+' => match NUMBERS.iter().find(|number| rest[at..].starts_with(**number)) {
                Some(number) => {
                    out.push_str(&rest[copied..at]);
                    out.extend(["\"", number.trim_start_matches('+'), "\""]);
                    at += number.len();
                    copied = at;
                    is_changed = true;
                }
                None => at += 1,
            },
            _ => at += 1,
        }
    }

    out.push_str(&rest[copied..]);
    is_changed.then_some(out)
}

/// The offset after the closing quote of the string that opens at `at`.
fn end_of_string(bytes: &[u8], mut at: usize) -> usize {
    at += 1;
    while let Some(byte) = bytes.get(at) {
        at += match byte {
            b'"' => return at + 1,
            b'\\' => 2,
            _ => 1,
        };
    }

    bytes.len()
}

/// Removes fields that match a column only loosely when another field matches it exactly.
fn without_rivals(text: &str, names: &mut NameTable) -> Option<String> {
    let mut scanner = Scanner::new(text);
    let mut scratch = String::new();
    let mut members: Vec<(Target, bool, &str)> = Vec::new();
    if scanner.peek() != Some(b'{') {
        return None;
    }

    let mut is_first = scanner.open(b'{', 0).ok()?;
    while scanner.next_item(b'}', &mut is_first).ok()? {
        scanner.peek();
        let start = scanner.place();
        let name = scanner.name(&mut scratch).ok()?;
        let target = names.find(&mut Place::default(), name);
        let is_exact = names.is_exact(name);
        scanner.skip(1, &mut scratch).ok()?;
        members.push((target, is_exact, scanner.since(start)));
    }

    scanner.end().ok()?;
    let is_rival = |(target, is_exact, _): &(Target, bool, &str)| {
        !is_exact
            && matches!(target, Target::Column(_))
            && members.iter().any(|(other, is_exact, _)| *is_exact && other == target)
    };

    let kept: Vec<&str> = members.iter().filter(|member| !is_rival(member)).map(|(_, _, text)| *text).collect();
    (kept.len() < members.len()).then(|| format!("{{{}}}", kept.join(",")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    fn names() -> NameTable {
        NameTable::new(["id", "user_name"].into_iter(), ["id", "user_name", "other"].into_iter())
    }

    #[test]
    fn what_is_beside_the_standard_is_put_right_and_texts_are_left_alone() {
        for (written, read) in [
            (r#"{"id":1,}"#, r#"{"id":1}"#),
            (r#"{"id":1, "l":[1,2, ] , },"#, r#"{"id":1, "l":[1,2 ]  }"#),
            ("\u{feff}{\"id\":1}", r#"{"id":1}"#),
            (r#"{"a":NaN,"b":-Infinity,"c":[Infinity,+Infinity]}"#, r#"{"a":"NaN","b":"-Infinity","c":["Infinity","Infinity"]}"#),
            (r#"{"a":",}NaN\",]","b":1,}"#, r#"{"a":",}NaN\",]","b":1}"#),
            (r#"{"ID":1,"id":2,"User Name":"x"}"#, r#"{"id":2,"User Name":"x"}"#),
            (r#"{"ID":1,"id":NaN,}"#, r#"{"id":"NaN"}"#),
        ] {
            assert_eq!(relaxed(written, &mut names()).as_deref(), Some(read));
        }

        // Two loose matches are ambiguous.
        for clean in [r#"{"id":-1,"a":"NaN,}"}"#, r#"{"User Name":"x","USER-NAME":"y"}"#, "[1, 2]", ""] {
            assert_eq!(relaxed(clean, &mut names()), None, "{clean}");
        }
    }

    #[test]
    fn texts_of_other_kinds_are_told_by_their_look() {
        for (text, wanted) in [
            ("{'id': 1, 'ok': True}", Some("json.dumps")),
            (r#"{"id": 1, "ok": None}"#, Some("json.dumps")),
            ("{“id”: 1}", Some("straight quotes")),
            ("// exported today", Some("remove it from the file")),
            ("id,name", Some("'format' = 'csv'")),
            (r#"{"s":"a \\"b\\""}"#, Some("psql -At")),
            (r#"{"id": 1"#, None),
        ] {
            assert_eq!(
                advice(text, true).is_some_and(|told| wanted.is_some_and(|wanted| told.contains(wanted))),
                wanted.is_some(),
                "{text}"
            );
        }
    }

    proptest! {
        #[test]
        fn valid_records_stay_as_they_are(key in "[a-z]{1,4}", text in "\\PC{0,20}", number in any::<f64>()) {
            let record = serde_json::json!({ key: [text, number] }).to_string();
            prop_assert_eq!(standard(&record), None);
        }

        #[test]
        fn no_text_panics(text in "[\\[\\]{}\",\\\\:NaInfity+é -]{0,30}") {
            let _relaxed = relaxed(&text, &mut names());
        }
    }
}

//! `sasl.jaas.config`: `some.LoginModule required name="value" …;`

use std::collections::BTreeMap;

/// The fields of the entry. The module's name is implied by the mechanism.
#[derive(Default)]
pub struct Jaas(BTreeMap<String, String>);

impl Jaas {
    pub fn parse(text: &str) -> Option<Self> {
        // Flink's docs write \" inside of SQL's quotes.
        let is_escaped = text.split_once('=').is_some_and(|(_, value)| value.starts_with("\\\""));
        let text = if is_escaped { text.replace("\\\"", "\"") } else { text.to_owned() };
        let (_module, rest) = word(text.trim().trim_end_matches(';'));
        let (flag, mut rest) = word(rest);
        ["required", "requisite", "sufficient", "optional"].iter().find(|known| known.eq_ignore_ascii_case(flag))?;

        let mut fields = BTreeMap::new();
        while !rest.is_empty() {
            let (name, behind) = rest.split_once('=').filter(|(name, _)| !name.trim().contains(char::is_whitespace))?;
            let (value, behind) = value(behind.trim_start())?;
            fields.insert(name.trim().to_owned(), value);
            rest = behind.trim_start();
        }

        Some(Self(fields))
    }

    pub fn take(&mut self, field: &str) -> Option<String> {
        self.0.remove(field)
    }

    /// Takes the fields that begin with `prefix`, and returns them without it.
    pub fn take_all(&mut self, prefix: &str) -> Vec<(String, String)> {
        let taken = self.0.extract_if(.., |name, _| name.starts_with(prefix));
        taken.map(|(name, value)| (name[prefix.len()..].to_owned(), value)).collect()
    }

    /// A field that was never read.
    pub fn unused(&self) -> Option<&str> {
        self.0.keys().next().map(String::as_str)
    }
}

fn word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

fn value(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let Some(quote @ ('"' | '\'')) = chars.next() else {
        let (bare, rest) = word(text);
        return Some((bare.to_owned(), rest));
    };

    let mut value = String::new();
    loop {
        match chars.next()? {
            '\\' => value.push(chars.next()?),
            c if c == quote => return Some((value, chars.as_str())),
            c => value.push(c),
        }
    }
}

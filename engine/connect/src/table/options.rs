//! `WITH (key = 'value', …)`: options as the user wrote them, and how a connector reads them so that none is ignored.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::secrets::{self, Secrets};
use super::table_options::{is_of_record_format, unknown_option};
use crate::connect::Connectors;
use crate::connect::copy::CopyOptions;
use crate::connect::key_selection::KeySelection;
use crate::error::{Code, Diagnostic, Result, Span};

/// The type of an option's value, for its check and for the reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionType {
    /// Any text.
    Text,
    /// `true` or `false`.
    Bool,
    /// A whole number, 0 or more.
    Integer,
    /// A number with or without a fraction.
    Number,
    /// `10 s`, `500ms`, `1 min`: number and unit (`us`, `ms`, `s`, `min`, `h`, `d`).
    Duration,
    /// `64 KiB`, `128mb`, `1g`: number and unit; powers of 1024.
    Bytes,
    /// One of the given words.
    Choice(&'static [&'static str]),
}

/// One option of a connector or format: what `tiderace connectors` prints and the parser checks.
#[derive(Clone, Copy, Debug)]
pub struct OptionSpec {
    /// The key. A trailing `*` matches any suffix; in the middle (`fields.*.min`) it matches one name.
    pub key: &'static str,
    /// The value's type.
    pub kind: OptionType,
    /// The default value, if any.
    pub default: Option<&'static str>,
    /// Whether it must be given.
    pub required: bool,
    /// One sentence.
    pub doc: &'static str,
}

impl OptionSpec {
    /// An option that may be left out, and has no default.
    #[must_use]
    pub const fn new(key: &'static str, kind: OptionType) -> Self {
        Self { key, kind, default: None, required: false, doc: "" }
    }

    /// Sets the default value.
    #[must_use]
    pub const fn default(self, value: &'static str) -> Self {
        Self { default: Some(value), ..self }
    }

    /// Makes the option required.
    #[must_use]
    pub const fn required(self) -> Self {
        Self { required: true, ..self }
    }

    /// Sets the description.
    #[must_use]
    pub const fn doc(self, doc: &'static str) -> Self {
        Self { doc, ..self }
    }

    /// Joins lists that have `N` options in all.
    #[must_use]
    #[doc(hidden)]
    pub const fn concat<const N: usize>(mut lists: &[&[Self]]) -> [Self; N] {
        let mut all = [lists[0][0]; N];
        let mut free = all.as_mut_slice();
        while let [list, others @ ..] = lists {
            let (filled, rest) = free.split_at_mut(list.len());
            filled.copy_from_slice(list);
            lists = others;
            free = rest;
        }

        assert!(free.is_empty());
        all
    }

    /// Whether `key` is this option: the same text, with any name in the place of `*`.
    #[must_use]
    pub fn covers(&self, key: &str) -> bool {
        self.middle(key).is_some()
    }

    /// This option's key with `*` replaced by the corresponding name in `key`, if any: `fields.a.mni` gives `fields.a.min`.
    #[must_use]
    pub(super) fn with_name_of(&self, key: &str) -> String {
        let Some((before, after)) = self.key.split_once('*') else { return self.key.to_owned() };
        let name = key.strip_prefix(before).and_then(|rest| rest.rsplit_once('.'));
        format!("{before}{}{after}", name.map_or("*", |(name, _)| name))
    }

    /// The part of `key` that `*` matches; empty if the option has no `*`.
    fn middle<'k>(&self, key: &'k str) -> Option<&'k str> {
        match self.key.split_once('*') {
            None => (self.key == key).then_some(""),
            Some((before, after)) => key.strip_prefix(before)?.strip_suffix(after).filter(|middle| !middle.is_empty()),
        }
    }
}

/// The options of one table. Each getter marks its key as read; [`Options::finish`] rejects unread keys.
#[derive(Debug, Default, Clone)]
pub struct Options {
    values: BTreeMap<String, OptionValue>,
    read: RefCell<BTreeSet<String>>,
    /// Keys that are for the other side of a table that may be read and written.
    passed: RefCell<BTreeSet<String>>,
    connectors: Connectors,
    settings: BTreeMap<String, String>,
    copy: Option<Arc<CopyOptions>>,
    keys: Option<Arc<KeySelection>>,
}

/// A value and its span.
#[derive(Clone)]
struct OptionValue {
    /// The value itself; for a secret, empty before [`Options::resolve`].
    text: String,
    /// The name, when it was given as `SECRET 'name'`.
    secret: Option<String>,
    span: Option<Span>,
}

impl OptionValue {
    /// The value for display, with secrets redacted.
    fn shown(&self) -> Cow<'_, str> {
        match &self.secret {
            Some(name) => secrets::shown(name).into(),
            None => self.text.as_str().into(),
        }
    }
}

impl fmt::Debug for OptionValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown())
    }
}

impl Options {
    /// Creates options from keys, values and spans.
    pub fn new(values: impl IntoIterator<Item = (String, String, Option<Span>)>) -> Self {
        let value = |text, span| OptionValue { text, secret: None, span };
        Self { values: values.into_iter().map(|(k, v, s)| (k, value(v, s))).collect(), ..Self::default() }
    }

    /// Adds `key = SECRET 'name'`.
    #[must_use]
    #[doc(hidden)]
    pub fn with_secret(mut self, key: String, name: String, span: Option<Span>) -> Self {
        self.values.insert(key, OptionValue { text: String::new(), secret: Some(name), span });
        self
    }

    /// Adds or replaces an option.
    #[must_use]
    #[doc(hidden)]
    pub fn with(mut self, key: &str, value: &str) -> Self {
        self.values.insert(key.to_owned(), OptionValue { text: value.to_owned(), secret: None, span: None });
        self
    }

    /// Removes options.
    #[must_use]
    #[doc(hidden)]
    pub fn without(mut self, keys: &[&str]) -> Self {
        self.values.retain(|key, _| !keys.contains(&key.as_str()));
        self
    }

    /// Adds the values of `other`, which take precedence.
    #[must_use]
    #[doc(hidden)]
    pub fn overridden_by(mut self, other: &Self) -> Self {
        self.values.extend(other.values.clone());
        self.copy = other.copy.clone().or(self.copy);
        self
    }

    /// Sets [`Self::copy`].
    #[must_use]
    #[doc(hidden)]
    pub fn with_copy(self, copy: Option<CopyOptions>) -> Self {
        Self { copy: copy.map(Arc::new), ..self }
    }

    /// Set for the tables of a copied database.
    #[must_use]
    #[doc(hidden)]
    pub fn copy(&self) -> Option<&Arc<CopyOptions>> {
        self.copy.as_ref()
    }

    /// Sets [`Self::selected_keys`].
    #[must_use]
    #[doc(hidden)]
    pub fn with_selected_keys(self, keys: KeySelection) -> Self {
        Self { keys: Some(Arc::new(keys)), ..self }
    }

    /// Set if a source that ends needs to deliver only the rows of some keys.
    #[must_use]
    #[doc(hidden)]
    pub fn selected_keys(&self) -> Option<&Arc<KeySelection>> {
        self.keys.as_ref()
    }

    /// Whether `key` is given, without marking it as read.
    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        self.values.contains_key(key)
    }

    /// Fills in secret values; returns an error for each missing secret.
    #[doc(hidden)]
    pub fn resolve(&mut self, secrets: &Secrets) -> Vec<Diagnostic> {
        let mut errors = Vec::new();
        for (key, value) in &mut self.values {
            let Some(name) = &value.secret else { continue };
            match secrets.value(name) {
                Some(_) if ["connector", "format", "key.format", "value.format"].contains(&key.as_str()) => errors.push(
                    Diagnostic::new(
                        Code::InvalidOption,
                        format!("option '{key}' cannot be a SECRET because it affects the plan"),
                    )
                    .at(value.span),
                ),
                Some(text) => text.clone_into(&mut value.text),
                None => {
                    let message = format!("option '{key}': unknown SECRET '{name}'");
                    let names: Vec<_> = secrets.names().collect();
                    let hint = if names.is_empty() {
                        "add it to spec.sql.secretRefs, or pass --secrets FOLDER with a file of that name".to_owned()
                    } else {
                        format!("available secrets: {}", names.join(", "))
                    };
                    errors.push(Diagnostic::new(Code::UnknownSecret, message).at(value.span).hint(hint));
                }
            }
        }

        errors
    }

    /// The connectors and formats that the table may name.
    #[must_use]
    pub fn connectors(&self) -> &Connectors {
        &self.connectors
    }

    /// See [`Self::connectors`]; the built-in ones until this is called.
    pub fn set_connectors(&mut self, connectors: &Connectors) {
        self.connectors.clone_from(connectors);
    }

    /// The job's settings that are defaults for options.
    #[must_use]
    #[doc(hidden)]
    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.settings
    }

    /// See [`Self::settings`].
    #[doc(hidden)]
    pub fn set_settings(&mut self, settings: &BTreeMap<String, String>) {
        self.settings.clone_from(settings);
    }

    /// Lets `read` see the options that begin with `prefix`, with the prefix stripped. Keys that it reads are marked as read
    /// here.
    pub fn below<T>(&self, prefix: &str, read: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let values = self.values.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?.to_owned(), value.clone())));
        let inner = Self {
            values: values.collect(),
            connectors: self.connectors.clone(),
            settings: self.settings.clone(),
            ..Self::default()
        };

        let answer = read(&inner);
        self.read.borrow_mut().extend(inner.read.take().iter().map(|key| format!("{prefix}{key}")));
        self.passed.borrow_mut().extend(inner.passed.take().iter().map(|key| format!("{prefix}{key}")));
        answer
            .map_err(|error| Diagnostic { message: error.message.replacen("option '", &format!("option '{prefix}"), 1), ..error })
    }

    /// The text of `key`.
    #[must_use]
    pub fn text(&self, key: &str) -> Option<&str> {
        self.read.borrow_mut().insert(key.to_owned());
        self.values.get(key).map(|value| value.text.as_str())
    }

    /// The options that begin with `prefix`, by their whole keys.
    #[must_use]
    pub fn with_prefix(&self, prefix: &str) -> BTreeMap<String, String> {
        let keys = self.values.keys().filter(|key| key.starts_with(prefix));
        keys.filter_map(|key| Some((key.clone(), self.text(key)?.to_owned()))).collect()
    }

    /// Accepts `key` without reading it, because it belongs to the other side (source or sink) of a table that may be both.
    pub fn pass_over(&self, key: &str) {
        self.passed.borrow_mut().insert(key.to_owned());
    }

    /// The keys requested so far, whether present or not, excluding skipped keys.
    #[must_use]
    pub fn keys_read(&self) -> BTreeSet<String> {
        self.read.borrow().clone()
    }

    /// The span of `key`.
    #[must_use]
    pub fn span(&self, key: &str) -> Option<Span> {
        self.values.get(key).and_then(|value| value.span)
    }

    /// The name of the secret that `key` was given as.
    #[must_use]
    pub fn secret_name(&self, key: &str) -> Option<&str> {
        self.values.get(key).and_then(|value| value.secret.as_deref())
    }

    /// All keys and values, in the order of the keys, without marking them as known. A secret is shown as `SECRET 'name'`.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Cow<'_, str>)> {
        self.values.iter().map(|(key, value)| (key.as_str(), value.shown()))
    }

    /// The text of a required key.
    pub fn required(&self, key: &str) -> Result<&str> {
        self.text(key).ok_or_else(|| Diagnostic::new(Code::MissingOption, format!("option '{key}' is missing")))
    }

    /// `true` or `false`.
    pub fn bool(&self, key: &str) -> Result<Option<bool>> {
        self.parsed(key, "true or false", |v| match v.to_ascii_lowercase().as_str() {
            "true" => Some(true),
            "false" => Some(false),
            _ => None,
        })
    }

    /// A non-negative integer.
    pub fn integer(&self, key: &str) -> Result<Option<u64>> {
        self.parsed(key, "an integer", |v| v.replace('_', "").parse().ok())
    }

    /// A number.
    pub fn number(&self, key: &str) -> Result<Option<f64>> {
        self.parsed(key, "a number", |v| v.parse().ok().filter(|n: &f64| n.is_finite()))
    }

    /// A duration with a unit.
    pub fn duration(&self, key: &str) -> Result<Option<Duration>> {
        self.parsed(key, "a duration such as '10 s'", parse_duration)
    }

    /// A size with a unit.
    pub fn bytes(&self, key: &str) -> Result<Option<u64>> {
        self.parsed(key, "a size such as '64 MiB'", parse_bytes)
    }

    /// One of `choices`, ignoring case.
    pub fn choice<'c>(&self, key: &str, choices: &[&'c str]) -> Result<Option<&'c str>> {
        self.parsed(key, &format!("one of {}", choices.join(", ")), |v| {
            choices.iter().find(|c| c.eq_ignore_ascii_case(v)).copied()
        })
    }

    /// Parses a value with `parse`; `expected` completes "must be …".
    pub fn parsed<T>(&self, key: &str, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>> {
        let Some(text) = self.text(key) else { return Ok(None) };
        if self.values.get(key).is_some_and(|value| value.secret.is_some()) {
            return Err(self.invalid(key, format!("must be {expected}, and cannot be a SECRET")));
        }
        match parse(text.trim()) {
            Some(value) => Ok(Some(value)),
            None => Err(self.invalid(key, format!("must be {expected}, not '{text}'"))),
        }
    }

    /// An error about the value of `key`.
    #[must_use]
    pub fn invalid(&self, key: &str, reason: impl std::fmt::Display) -> Diagnostic {
        let reason = match self.values.get(key) {
            Some(value) if value.secret.is_some() && !value.text.is_empty() => {
                reason.to_string().replace(&value.text, &value.shown())
            }
            _ => reason.to_string(),
        };
        Diagnostic::new(Code::InvalidOption, format!("option '{key}' {reason}")).at(self.span(key))
    }

    /// Returns an error for each unread key. Call when connector and format have read theirs. `known`: the options that the table
    /// may have; an unread one is reported as having no effect here.
    pub fn finish(&self, known: &[OptionSpec]) -> std::result::Result<(), Vec<Diagnostic>> {
        let read = self.read.borrow();
        let passed = self.passed.borrow();
        let unread = self.values.iter().filter(|(key, _)| !read.contains(*key) && !passed.contains(*key));
        let errors: Vec<_> = unread
            .map(|(key, value)| {
                if !known.iter().any(|spec| spec.covers(key)) && !is_of_record_format(self, key) {
                    return unknown_option(self, key, known);
                }

                let error = Diagnostic::new(Code::InvalidOption, format!("option '{key}' has no effect here")).at(value.span);
                if key.starts_with("scan.watermark.") {
                    error.hint("it applies to the watermark, but the table has none: add WATERMARK FOR, or remove the option")
                } else if key.starts_with("fields.") {
                    error.hint("it does not apply to a column of this type and kind: remove it")
                } else {
                    error.hint("remove the option")
                }
            })
            .collect();
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }
}

fn split_unit(text: &str) -> Option<(f64, String)> {
    let end = text.find(|c: char| !(c.is_ascii_digit() || c == '.' || c == '_')).unwrap_or(text.len());
    let number: f64 = text[..end].replace('_', "").parse().ok()?;
    Some((number, text[end..].trim().to_ascii_lowercase()))
}

/// `10 s`, `500ms`, `1 min`.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    let (number, unit) = split_unit(text)?;
    let seconds = match unit.as_str() {
        "us" | "micros" | "microsecond" | "microseconds" => 1e-6,
        "ms" | "milli" | "millis" | "millisecond" | "milliseconds" => 1e-3,
        "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
        "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
        "h" | "hour" | "hours" => 3600.0,
        "d" | "day" | "days" => 86400.0,
        _ => return None,
    };
    Duration::try_from_secs_f64(number * seconds).ok()
}

/// `64 KiB`, `128mb`, `1g`, `512`: powers of 1024.
#[must_use]
pub fn parse_bytes(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text)?;
    let shift = match unit.as_str() {
        "" | "b" | "bytes" => 0,
        "k" | "kb" | "ki" | "kib" => 10,
        "m" | "mb" | "mi" | "mib" => 20,
        "g" | "gb" | "gi" | "gib" => 30,
        "t" | "tb" | "ti" | "tib" => 40,
        _ => return None,
    };

    let bytes = number * (1u64 << shift) as f64;
    (0.0..9e18).contains(&bytes).then_some(bytes as u64)
}

//! Values of `SECRET 'name'`: passed to connectors, never displayed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The placeholder for a secret's value while a job is only validated.
const UNKNOWN: &str = "unknown-secret";
/// Words of our own messages that contain a common default password.
const OWN_WORDS: &str = "postgres-cdc postgresql upsert-kafka tiderace_commits";

/// The secrets that a job may use, by name. Neither `Debug` nor any message shows a value.
#[derive(Clone, Default)]
pub struct Secrets {
    values: Arc<BTreeMap<String, String>>,
    /// Strings to redact and their replacements; longest first, so that a substring isn't replaced before the whole.
    hidden: Arc<Vec<(String, String)>>,
    /// Words that contain a value but are no secret. Redacting them would reveal the value.
    public: Arc<BTreeSet<String>>,
}

impl Secrets {
    /// The value of every secret of [`Self::named`], which option parsing accepts.
    pub const UNKNOWN: &str = UNKNOWN;

    /// Secrets with their values.
    #[must_use]
    pub fn new(values: BTreeMap<String, String>) -> Self {
        let mut hidden = Vec::new();
        for (name, value) in values.iter().filter(|(_, value)| !value.is_empty()) {
            let quoted = format!("{value:?}");
            let escaped = quoted[1..quoted.len() - 1].to_owned();
            if escaped != *value {
                hidden.push((escaped, shown(name)));
            }
            hidden.push((value.clone(), shown(name)));
        }

        hidden.sort_by_key(|(text, _)| std::cmp::Reverse(text.len()));
        Self { values: Arc::new(values), hidden: Arc::new(hidden), public: Arc::default() }
    }

    /// The secrets of the job `sql`. Its words, and the names of connectors, are not redacted.
    #[must_use]
    pub fn of_job(self, sql: &str) -> Self {
        let words = [sql, OWN_WORDS].into_iter().flat_map(|text| text.split(|c| !is_in_word(c)));
        let public = words.filter(|word| self.hidden.iter().any(|(hidden, _)| word.contains(hidden.as_str())));
        Self { public: Arc::new(public.map(str::to_owned).collect()), ..self }
    }

    /// Secrets of which only the names are known, to check a job that is not run.
    #[must_use]
    pub fn named(names: impl IntoIterator<Item = String>) -> Self {
        Self { values: Arc::new(names.into_iter().map(|name| (name, UNKNOWN.to_owned())).collect()), ..Self::default() }
    }

    /// The value of `name`.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// The names.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    /// Replaces secret values in `text` with `SECRET 'name'`. A last defence for messages from third-party libraries; ours never
    /// contain a value.
    #[must_use]
    pub fn redact(&self, text: &str) -> String {
        let mut out = text.to_owned();
        for (hidden, shown) in self.hidden.iter() {
            if !out.contains(hidden.as_str()) {
                continue;
            }
            out = if hidden.chars().all(is_in_word) {
                let is_public = |word: &str| self.public.contains(word.trim_end_matches(|c| !is_in_word(c)));
                let redacted = |word: &str| if is_public(word) { word.to_owned() } else { word.replace(hidden.as_str(), shown) };
                out.split_inclusive(|c| !is_in_word(c)).map(redacted).collect()
            } else {
                out.replace(hidden.as_str(), shown)
            };
        }

        out
    }

    /// [`Self::redact`] on message and hint.
    #[must_use]
    pub fn redact_diagnostic(&self, mut problem: crate::error::Diagnostic) -> crate::error::Diagnostic {
        if !self.hidden.is_empty() {
            problem.message = self.redact(&problem.message);
            problem.hint = problem.hint.map(|hint| self.redact(&hint));
        }
        problem
    }
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '-' | '_')
}

/// How a secret is written in SQL, and shown everywhere.
#[doc(hidden)]
pub fn shown(name: &str) -> String {
    format!("SECRET '{}'", name.replace('\'', "''"))
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.values.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secrets(values: &[(&str, &str)]) -> Secrets {
        Secrets::new(values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn no_text_shows_a_value() {
        let all = secrets(&[("short", "ab"), ("long", "xxabyy"), ("odd", "a\"\n"), ("empty", "")]);
        assert_eq!(all.redact("login xxabyy, ab"), "login SECRET 'long', SECRET 'short'");
        assert_eq!(all.redact(&format!("{:?}", "a\"\n")), "\"SECRET 'odd'\"");
        assert_eq!(all.redact("nothing"), "nothing");
        assert!(!format!("{all:?}").contains("xxabyy"));
    }

    #[test]
    fn words_of_the_job_do_not_give_a_value_away() {
        let all = secrets(&[("db", "postgres"), ("key", "order")]).of_job("CREATE TABLE orders (a INT)");
        assert_eq!(all.redact("`orders`: connector 'postgres-cdc'"), "`orders`: connector 'postgres-cdc'");
        assert_eq!(all.redact("u:postgres@h, %20order"), "u:SECRET 'db'@h, %20SECRET 'key'");
    }

    #[test]
    fn a_secret_of_which_only_the_name_is_known_hides_nothing() {
        let named = Secrets::named(["a".to_owned()]);
        assert!(named.value("a").is_some() && named.value("b").is_none());
        assert_eq!(named.redact("unknown-secret"), "unknown-secret");
    }
}

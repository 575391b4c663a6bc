//! What clients are doing: their subscriptions, their unfinished queries, and the readers that copy the views.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use tiderace_base::sync::lock;

use crate::sql::tokens::{Token, tokenize};

/// How much of a query is listed.
const QUERY_CHARS_MAX: usize = 500;

/// Clones share the list.
#[derive(Clone, Default)]
pub(crate) struct Activities(Arc<Mutex<List>>);

#[derive(Default)]
struct List {
    begun: u64,
    current: BTreeMap<u64, Activity>,
}

#[derive(Clone)]
pub(crate) struct Activity {
    pub role: String,
    pub work: Work,
    pub began: Instant,
}

#[derive(Clone)]
pub(crate) enum Work {
    /// With its SQL.
    Query(Arc<str>),
    /// With the name of its view.
    Subscription(String),
    Reader,
}

/// Keeps an activity in the list until it is dropped.
pub(crate) struct Listed {
    all: Activities,
    number: u64,
}

impl Activities {
    pub fn begin(&self, role: &str, work: Work) -> Listed {
        let mut list = lock(&self.0);
        list.begun += 1;
        let number = list.begun;
        list.current.insert(number, Activity { role: role.to_owned(), work, began: Instant::now() });
        Listed { all: self.clone(), number }
    }

    /// Oldest first.
    pub fn current(&self) -> Vec<Activity> {
        lock(&self.0).current.values().cloned().collect()
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        lock(&self.all.0).current.remove(&self.number);
    }
}

impl Work {
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Query(_) => "query",
            Self::Subscription(_) => "subscription",
            Self::Reader => "reader",
        }
    }

    /// A query has `?` for its constants, as another role may see it.
    pub fn subject(&self) -> Option<String> {
        match self {
            Self::Query(sql) => without_values(sql),
            Self::Subscription(view) => Some(view.clone()),
            Self::Reader => None,
        }
    }
}

/// The beginning of a statement with `?` for its constants, and without comments.
pub(crate) fn without_values(sql: &str) -> Option<String> {
    let tokens = tokenize(sql).ok()?;
    let parts = tokens.iter().flat_map(|token| [if token.space.is_empty() { "" } else { " " }, without_value(token)]);
    Some(parts.flat_map(str::chars).take(QUERY_CHARS_MAX).collect::<String>().trim().to_owned())
}

fn without_value<'a>(token: &Token<'a>) -> &'a str {
    let is_symbol = token.text.chars().all(|c| c.is_ascii_punctuation() && !matches!(c, '\'' | '$'));
    let is_parameter = token.text.strip_prefix('$').is_some_and(|number| number.parse::<u16>().is_ok());
    if token.is_name() || is_symbol || is_parameter { token.text } else { "?" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_listed_without_its_values_until_it_ends() {
        let all = Activities::default();
        let sql = "SELECT \"a b\", 1.5, '--', E'x', $$y$$ /* z */\n FROM t WHERE k >= $1";
        let listed = all.begin("till", Work::Query(sql.into()));
        assert_eq!(all.current()[0].work.subject().as_deref(), Some("SELECT \"a b\", ?, ?, ?, ? FROM t WHERE k >= $1"));
        drop(listed);
        assert!(all.current().is_empty());
    }
}

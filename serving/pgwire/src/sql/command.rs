//! The statements that a client can send.

use std::time::Duration;

use tiderace_views::Explain;

#[derive(Debug)]
pub(crate) enum Command {
    Empty,
    Read(Source, Target),
    Fetch(Fetch),
    Control(Control),
}

/// What produces rows.
#[derive(Debug)]
pub(crate) enum Source {
    Query(Query),
    Subscribe(Subscribe),
    /// A setting or a list, such as `timezone` or `materialized views`.
    Show(String),
    Columns(Name),
}

/// Where rows go.
#[derive(Debug)]
pub(crate) enum Target {
    Client,
    Copy(CopyFormat),
    Cursor { name: String, is_held: bool },
}

#[derive(Debug, Default)]
pub(crate) struct Query {
    pub sql: String,
    /// The number of characters before it in the client's text; `None` if it was rewritten.
    pub position: Option<usize>,
    /// Its keywords and names, each once.
    pub words: Vec<String>,
    /// Its literals of one letter, such as the kinds of relations that it asks for. Labels of a `CASE` don't count.
    pub letters: Vec<char>,
    /// A variant of it in which the listed array parameters are single values.
    pub scalar_variant: Option<(String, Vec<usize>)>,
    pub explain: Option<Explain>,
    /// The types that the client has given its parameters.
    pub declared: Vec<Option<pgwire::api::Type>>,
}

#[derive(Debug)]
pub(crate) struct Subscribe {
    pub view: Name,
    /// `SELECT * FROM view WHERE condition`
    pub filter: Option<Box<Query>>,
    pub has_snapshot: bool,
    pub has_progress: bool,
    pub after: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Name {
    pub text: String,
    pub is_quoted: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum CopyFormat {
    Lines { is_csv: bool, has_header: bool },
    Binary,
}

#[derive(Debug)]
pub(crate) struct Fetch {
    pub cursor: String,
    pub count: usize,
    /// How long to wait for the first row of a subscription.
    pub timeout: Option<Duration>,
    /// `MOVE`
    pub skips: bool,
}

/// A statement that changes only the session. `None` as a name stands for `ALL`.
#[derive(Debug)]
pub(crate) enum Control {
    Begin(Option<&'static str>),
    Commit,
    Rollback,
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    Set {
        name: String,
        value: Option<String>,
        is_local: bool,
    },
    Reset(Option<String>),
    Close(Option<String>),
    Deallocate(Option<String>),
    DiscardAll,
    /// Resets what a session cannot have, such as temporary tables. It has this command tag.
    Nothing(&'static str),
}

impl Name {
    /// The item with this name. Without quotes case doesn't matter, but an exact match wins.
    pub fn find<'a, T>(&self, items: &'a [T], name_of: impl Fn(&T) -> &str) -> Option<&'a T> {
        let similar = || items.iter().find(|item| !self.is_quoted && name_of(item).eq_ignore_ascii_case(&self.text));
        items.iter().find(|item| name_of(item) == self.text).or_else(similar)
    }
}

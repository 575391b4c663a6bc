//! SQL support for the shell's line editor: end-of-statement detection and completion.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;

use rustyline::completion::{Completer, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hinter, HistoryHinter};
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use tiderace_engine::connect::s3;
use tiderace_engine::functions;
use tiderace_engine::infer::{self, Given, quoted};
use tiderace_engine::plan::batch::BatchSession;

const KEYWORDS: &[&str] = &[
    "SELECT",
    "FROM",
    "WHERE",
    "GROUP BY",
    "ORDER BY",
    "HAVING",
    "LIMIT",
    "OFFSET",
    "JOIN",
    "LEFT JOIN",
    "USING",
    "DISTINCT",
    "UNION ALL",
    "WITH",
    "CASE",
    "WHEN",
    "THEN",
    "ELSE",
    "END",
    "BETWEEN",
    "LIKE",
    "IS NULL",
    "IS NOT NULL",
    "CAST",
    "INTERVAL",
    "TIMESTAMP",
    "DESCRIBE",
    "CREATE TABLE",
    "CREATE VIEW",
    "DROP VIEW",
    "SHOW TABLES",
    "SET",
    "OVER",
    "PARTITION BY",
    "DESC",
    "EXCEPT",
    "COUNT",
    "VALUES",
];
/// The maximum number of completions offered.
const OFFERED_MAX: usize = 500;

/// Shell commands, which need no `;`.
const COMMANDS: &[&str] = &["exit", "quit", "help"];

/// Completes words for the line editor.
#[derive(Default)]
pub struct Words {
    /// Tables, views and their columns.
    pub names: Vec<String>,
    /// The earlier lines of the statement that is being entered.
    pub pending: String,
    functions: Vec<String>,
    history: HistoryHinter,
    /// The columns of files named in a line.
    columns: RefCell<HashMap<String, Vec<String>>>,
}

impl Words {
    /// Starts with the names of all functions.
    pub fn new() -> Self {
        let of_jobs = functions::list().into_iter().map(|function| function.name);
        Self { functions: of_jobs.chain(BatchSession::function_names().map(str::to_owned)).collect(), ..Self::default() }
    }

    fn columns(&self, path: &str) -> Vec<String> {
        // A key press must not wait for the network.
        if s3::is_url(path) {
            return Vec::new();
        }

        let mut known = self.columns.borrow_mut();
        let find = || {
            infer::find_with(path, &Given::default(), &crate::job::connectors::all())
                .map_or_else(|_| Vec::new(), |found| found.column_names().map(str::to_owned).collect())
        };
        known.entry(path.to_owned()).or_insert_with(find).clone()
    }
}

/// The quote that is still open at the end of `text`, if any, and the offset after it.
fn open_quote(text: &str) -> Option<(char, usize)> {
    let mut open = None;
    let mut is_comment = false;
    let mut last = ' ';
    for (at, c) in text.char_indices() {
        match (open, c) {
            _ if is_comment => is_comment = c != '\n',
            (Some((quote, _)), _) if c == quote => open = None,
            (None, '\'' | '"') => open = Some((c, at + 1)),
            (None, '-') if last == '-' => is_comment = true,
            _ => {}
        }
        last = c;
    }

    open
}

/// Whether a line is a command of the shell rather than SQL.
pub fn is_command(line: &str) -> bool {
    line.starts_with(['.', '\\']) || COMMANDS.iter().any(|word| line.eq_ignore_ascii_case(word))
}

/// Whether a line that continues the statement `pending` was probably meant as a command.
pub fn is_stray_command(pending: &str, line: &str) -> bool {
    // SQL can continue with `.5` or `.field`, too.
    let is_known = !line.starts_with('.') || COMMANDS.contains(&&line[1..]);
    is_command(line) && is_known && open_quote(pending).is_none()
}

/// Whether a statement is complete: it ends with `;`, or is a command of the shell.
pub fn is_whole(text: &str) -> bool {
    let text = text.trim();
    // A comment may follow the `;`.
    let line = text.rsplit('\n').next().unwrap_or_default();
    let code = line.split("--").next().unwrap_or_default().trim_end();
    text.is_empty() || is_command(text) || (code.ends_with(';') && open_quote(text).is_none())
}

/// The files and folders whose paths start with `begun`.
fn paths(begun: &str) -> Vec<Pair> {
    let (folder, name) = begun.rsplit_once('/').map_or(("", begun), |(folder, name)| (&begun[..folder.len() + 1], name));
    let place = match folder.strip_prefix("~/") {
        Some(rest) => std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default().join(rest),
        None if folder.is_empty() => PathBuf::from("."),
        None => PathBuf::from(folder),
    };

    let entries = std::fs::read_dir(place).into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| {
        let file = entry.file_name().into_string().ok()?;
        let is_meant = file.starts_with(name) && (!file.starts_with('.') || name.starts_with('.')) && !file.contains('\'');
        let end = if entry.path().is_dir() { "/" } else { "'" };
        is_meant.then(|| Pair { replacement: format!("{folder}{file}{end}"), display: file + end.trim_matches('\'') })
    });

    let mut found: Vec<Pair> = found.take(OFFERED_MAX).collect();
    found.sort_by(|a, b| a.display.cmp(&b.display));
    found
}

impl Completer for Words {
    type Candidate = Pair;

    fn complete(&self, line: &str, pos: usize, _context: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let before = &line[..pos];
        let quote = open_quote(before);
        if let Some(('\'', start)) = quote {
            return Ok((start, paths(&before[start..])));
        }

        if let Some((command, path)) = before.split_once(' ').filter(|(command, _)| matches!(*command, ".schema" | ".read")) {
            let found = paths(path)
                .into_iter()
                .map(|pair| Pair { replacement: pair.replacement.trim_end_matches('\'').to_owned(), ..pair });
            return Ok((command.len() + 1, found.collect()));
        }

        let start = before
            .rfind(|c: char| !c.is_alphanumeric() && c != '_')
            .map_or(0, |at| at + before[at..].chars().next().map_or(1, char::len_utf8));
        let start = quote.map_or(start, |(_, start)| start);
        let begun = before[start..].to_lowercase();
        if begun.is_empty() && quote.is_none() {
            return Ok((start, Vec::new()));
        }

        let statement = format!("{}{line}", self.pending);
        let files = statement.split('\'').skip(1).step_by(2).filter(|path| path.contains(['.', '/']));
        let columns: Vec<String> = files.flat_map(|path| self.columns(path)).chain(self.names.iter().cloned()).collect();
        let is_begun = |name: &&String| name.to_lowercase().starts_with(&begun);
        if quote.is_some() {
            let names: BTreeSet<&String> = columns.iter().filter(is_begun).take(OFFERED_MAX).collect();
            let pair = |name: &String| Pair { display: name.clone(), replacement: name.replace('"', "\"\"") + "\"" };
            return Ok((start, names.into_iter().map(pair).collect()));
        }

        let is_upper = before[start..].chars().all(|c| !c.is_lowercase());
        let keywords = KEYWORDS.iter().map(|word| if is_upper { (*word).to_owned() } else { word.to_lowercase() });

        // Mixed case suggests a column: `Uni` is `"Unit Price"` rather than UNION.
        let is_column = !is_upper && before[start..] != begun && columns.iter().any(|name| is_begun(&name));
        let others = self.functions.iter().cloned().chain(keywords).filter(|_| !is_column);
        let words = columns.iter().map(|name| quoted(name)).chain(others);
        let mut found: Vec<String> =
            words.filter(|word| word.trim_start_matches('"').to_lowercase().starts_with(&begun)).collect();
        found.truncate(OFFERED_MAX);

        let mut seen = std::collections::HashSet::new();
        found.retain(|word| seen.insert(word.clone()));
        Ok((start, found.into_iter().map(|word| Pair { display: word.clone(), replacement: word }).collect()))
    }
}

/// The shell collects the lines of a statement itself, so that it can show a continuation prompt.
impl Validator for Words {}

impl Hinter for Words {
    type Hint = String;

    fn hint(&self, line: &str, pos: usize, context: &Context<'_>) -> Option<String> {
        // A multi-line hint would be drawn over the prompt.
        self.history.hint(line, pos, context).filter(|hint| !hint.contains('\n'))
    }
}

impl Highlighter for Words {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("\x1b[2m{hint}\x1b[0m"))
    }
}

impl Helper for Words {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_ends_with_a_semicolon_outside_of_quotes() {
        for whole in ["SELECT 1;", "SELECT ';' ;", "SELECT 1; -- one", "", ".help", "\\d", "EXIT", "SELECT 'it''s';"] {
            assert!(is_whole(whole), "{whole}");
        }
        for begun in ["SELECT 1", "SELECT ';", "SELECT 1 -- ;", "SELECT \";"] {
            assert!(!is_whole(begun), "{begun}");
        }
    }

    #[test]
    fn words_go_on_as_columns_files_and_functions() {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("orders.csv"), "Order ID,amount\n1,2\n").expect("a file");

        let history = rustyline::history::DefaultHistory::new();
        let complete = |line: &str| {
            let (start, found) = Words::new().complete(line, line.len(), &Context::new(&history)).expect("no error");
            (start, found.into_iter().map(|pair| pair.replacement).collect::<Vec<_>>())
        };
        let path = folder.path().display().to_string();
        let line = format!("SELECT * FROM '{path}/or");
        assert_eq!(complete(&line), (15, vec![format!("{path}/orders.csv'")]));

        let line = format!("SELECT * FROM '{path}/orders.csv' WHERE am");
        assert_eq!(complete(&line).1, ["amount"]);

        let line = format!("SELECT * FROM '{path}/orders.csv' ORDER BY ord");
        assert_eq!(complete(&line).1, ["\"Order ID\"", "order by"]);
        assert_eq!(complete(&format!("FROM '{path}/orders.csv' SELECT Ord")).1, ["\"Order ID\""]);
        assert_eq!(complete(&format!("FROM '{path}/orders.csv' SELECT \"Order I")).1, ["Order ID\""]);
        assert_eq!(complete("SELECT strf").1, ["strftime"]);
        assert!(complete("SELECT split_i").1.contains(&"split_index".to_owned()));
    }

    #[test]
    fn a_command_in_the_middle_of_a_statement_is_noticed() {
        let is_stray = |line| is_stray_command("SELECT a\n", line);
        assert_eq!(["help", ".quit", "\\q", ".b", "  help", "FROM t"].map(is_stray), [true, true, true, false, false, false]);
        assert!(!is_stray_command("SELECT 'a\n", "help"));
    }
}

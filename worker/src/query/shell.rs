//! The shell: `tiderace` without arguments, on a terminal.

use std::path::PathBuf;

use rustyline::Editor;
use rustyline::config::{BellStyle, Builder, CompletionType};
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::infer::quoted;
use tiderace_node::job_file::SourceText;

use super::ask::{Asked, Asker};
use super::grid::Screen;
use super::interrupt::Interrupt;
use super::target::Target;
use super::words::{Words, is_command, is_stray_command, is_whole};
use crate::args::{AnswerFormat, SchemaArgs};
use crate::exit::Exit;
use crate::output::console::Console;

/// The maximum number of history entries.
const HISTORY_MAX: usize = 10_000;
const PROMPT: &str = "tiderace> ";
const CONTINUATION_PROMPT: &str = "     ...> ";
const HELP: &str = "\
Query files with SQL. End each statement with a semicolon:
  SELECT * FROM 'data/orders.csv' LIMIT 10;
  SELECT c.name, sum(o.amount) FROM 'orders.csv' o
    JOIN 'customers.parquet' c USING (id) GROUP BY c.name;
  DESCRIBE 'events.jsonl.gz';
  SUMMARIZE 'events.jsonl.gz';
  CREATE VIEW big AS SELECT * FROM 'orders/*.json' WHERE amount > 100;

  .format table|csv|json   set the output format
  .read FILE               run the statements in a file
  .schema FILE             infer a CREATE TABLE statement from a file
  .schema [NAME]           show the columns of tables and views
  .tables                  list tables and views
  .help, .quit             also: help, exit, Ctrl-D

Tab completes names of files, columns and functions.
Ctrl-C cancels a query. Long results are shown in $PAGER.
";

/// Reads statements from the terminal, until the end.
pub(crate) fn shell(console: &Console) -> Exit {
    let config = Builder::new()
        .completion_type(CompletionType::List)
        .history_ignore_space(true)
        .bell_style(BellStyle::None)
        .max_history_size(HISTORY_MAX)
        .map(Builder::build);

    let editor = config.and_then(Editor::<Words, DefaultHistory>::with_config);
    let mut editor = match editor {
        Ok(editor) => editor,
        Err(error) => {
            return console.refuse_alone(Diagnostic::new(Code::Internal, format!("cannot use the terminal: {error}")));
        }
    };

    let mut asker = match Asker::new(console, None, None, &[], Interrupt::listen(3)) {
        Ok(asker) => asker,
        Err(errors) => return console.refuse_all(&errors),
    };
    asker.tells_time = true;
    editor.set_helper(Some(Words::new()));

    let history = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".tiderace_history"));
    if let Some(history) = &history {
        // There is no history on the first run.
        drop(editor.load_history(history));
    }

    console
        .rows(&format!("tiderace {}: SELECT * FROM 'orders.csv' LIMIT 10;   Type .help for help.\n", env!("CARGO_PKG_VERSION")));

    loop {
        let line = match read_statement(console, &mut editor) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => {
                console.refuse_alone(Diagnostic::new(Code::Internal, format!("cannot read from the terminal: {error}")));
                break;
            }
        };

        let line = line.trim();
        if is_command(line) {
            if !command(console, &mut asker, line.trim_start_matches(['.', '\\'])) {
                break;
            }
        } else if !line.is_empty() {
            ask(console, &mut asker, &SourceText { name: String::new(), text: line.to_owned() });
        }

        if let Some(words) = editor.helper_mut() {
            let names = asker.session.names().chain(asker.session.column_names());
            words.names = names.map(str::to_owned).collect();
        }
    }

    if let Some(history) = &history
        && let Err(error) = editor.save_history(history)
    {
        console.info(&format!("cannot save the history to {}: {error}", history.display()));
    }

    Exit::Success
}

/// Reads lines until they form a whole statement or a command.
fn read_statement(console: &Console, editor: &mut Editor<Words, DefaultHistory>) -> rustyline::Result<String> {
    let mut text = String::new();
    loop {
        if let Some(words) = editor.helper_mut() {
            words.pending.clone_from(&text);
        }

        let line = editor.readline(if text.is_empty() { PROMPT } else { CONTINUATION_PROMPT })?;
        if !text.is_empty() && is_stray_command(&text, &line) {
            console.info("the statement is incomplete: end it with `;`, or press Ctrl-C to discard it");
            continue;
        }

        text += &line;
        if is_whole(&text) {
            editor.add_history_entry(&text)?;
            return Ok(text);
        }

        text.push('\n');
    }
}

fn ask(console: &Console, asker: &mut Asker<'_>, source: &SourceText) {
    asker.screen = Screen::of_shell();
    let mut target = Target::pager(asker.screen.height.unwrap_or(usize::MAX));
    match asker.ask(source, &mut target) {
        Asked::Answered => {
            if let Err(error) = target.finish() {
                console.refuse_alone(error);
            }
        }
        Asked::Refused(Exit::Interrupted(_)) => {
            drop(target);
            console.info("cancelled");
        }
        Asked::Unread | Asked::Refused(_) => {}
    }
}

/// Executes a shell command; returns false if the shell should exit.
fn command(console: &Console, asker: &mut Asker<'_>, line: &str) -> bool {
    let (word, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let rest = rest.trim().trim_end_matches(';').trim_matches('\'');
    match (word.to_ascii_lowercase().as_str(), rest) {
        ("quit" | "exit" | "q", _) => return false,
        ("help" | "?" | "h", _) => drop(console.rows(HELP)),
        ("schema" | "d", "") if asker.session.names().next().is_none() => return command(console, asker, "tables"),
        ("tables" | "dt", _) => {
            let names: Vec<&str> = asker.session.names().collect();
            let text = if names.is_empty() {
                "no tables or views are defined; query a file by its name in single quotes\n".to_owned()
            } else {
                names.join("\n") + "\n"
            };
            console.rows(&text);
        }
        ("schema" | "d", name) if name.is_empty() || asker.session.names().any(|known| known.eq_ignore_ascii_case(name)) => {
            let names = asker.session.names().filter(|known| name.is_empty() || known.eq_ignore_ascii_case(name));
            let texts: Vec<_> = names.map(|name| (format!("{name}\n"), format!("DESCRIBE {}", quoted(name)))).collect();
            for (title, text) in texts {
                console.rows(&title);
                ask(console, asker, &SourceText { name: String::new(), text });
            }
        }
        ("schema" | "d", file) => {
            super::schema::of_path(console, &SchemaArgs { file: file.to_owned(), name: None, all: false });
        }
        ("read", file) if !file.is_empty() => match std::fs::read_to_string(file) {
            Ok(text) => ask(console, asker, &SourceText { name: file.to_owned(), text }),
            Err(error) => {
                console.refuse_alone(Diagnostic::new(Code::FileUnreadable, format!("cannot read '{file}': {error}")));
            }
        },
        ("format" | "mode", "table") => asker.format = AnswerFormat::Table,
        ("format" | "mode", "csv") => asker.format = AnswerFormat::Csv,
        ("format" | "mode", "json") => asker.format = AnswerFormat::Json,
        ("format" | "mode", _) => drop(console.rows("expected a format: table, csv or json\n")),
        _ => drop(console.rows(&format!("unknown command .{line}; type .help for a list\n"))),
    }

    true
}

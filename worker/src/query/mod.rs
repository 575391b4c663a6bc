//! `tiderace query`, `tiderace schema` and the shell: ad hoc queries over files.
//!
//! ```text
//! SQL ─ ask ─ engine::plan::batch ─▶ Answer ─ output ─▶ grid (a table for people) | csv | json | parquet ─▶ target: stdout, a file, a pager
//!        ▲ interrupt: Ctrl-C             └─ waiting: how far it is
//! ```

mod ask;
mod grid;
mod interrupt;
mod output;
mod pager;
pub(crate) mod schema;
mod shell;
mod stdin;
mod target;
mod waiting;
mod words;

use std::io::IsTerminal;

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::batch::BatchSession;
use tiderace_node::job_file::SourceText;

use self::ask::{Asked, Asker};
use self::grid::Screen;
use self::interrupt::Interrupt;
use self::stdin::Input;
use self::target::Target;
use crate::args::{AnswerFormat, QueryArgs, format_extension};
use crate::exit::Exit;
use crate::output::console::Console;

/// Runs the interactive shell.
pub(crate) fn shell(console: &Console) -> Exit {
    on_deep_stack(console, || shell::shell(console))
}

/// Runs `work` on a thread with enough stack for deeply nested queries.
fn on_deep_stack(console: &Console, work: impl FnOnce() -> Exit + Send) -> Exit {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("query".into()).stack_size(BatchSession::STACK_BYTES);
        match thread.spawn_scoped(scope, work) {
            Ok(running) => running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(error) => {
                console.refuse_alone(Diagnostic::new(Code::Internal, format!("cannot start the query thread: {error}")))
            }
        }
    })
}

/// Runs the statements on stdin; `None` if there are none.
pub(crate) fn run_piped(console: &Console) -> Option<Exit> {
    if std::io::stdin().is_terminal() {
        return None;
    }

    let arguments = QueryArgs {
        sql: "-".to_owned(),
        format: None,
        output: None,
        overwrite: false,
        rows: None,
        settings: Vec::new(),
        memory: None,
    };

    match stdin::statements() {
        Ok(sql) if sql.trim().is_empty() => None,
        Ok(sql) => Some(on_deep_stack(console, || run_text(console, &arguments, sql))),
        Err(error) => Some(console.refuse_alone(error)),
    }
}

/// Runs the queries of `arguments`.
pub(crate) fn run(console: &Console, arguments: &QueryArgs) -> Exit {
    let sql = if arguments.sql == "-" { stdin::statements() } else { Ok(arguments.sql.clone()) };
    sql.map_or_else(|error| console.refuse_alone(error), |sql| on_deep_stack(console, || run_text(console, arguments, sql)))
}

fn run_text(console: &Console, arguments: &QueryArgs, sql: String) -> Exit {
    let format = match arguments.format.map_or_else(|| AnswerFormat::of_path(arguments.output.as_deref()), Ok) {
        Ok(format) => format,
        Err(error) => return console.refuse_alone(error),
    };
    let is_terminal = console.is_stdout_terminal && arguments.output.is_none();
    if is_terminal && format == AnswerFormat::Parquet {
        let error = Diagnostic::new(Code::InvalidConfig, "cannot write Parquet to a terminal");
        return console.refuse_alone(error.hint("write it to a file: -o result.parquet"));
    }

    if format == AnswerFormat::Parquet && arguments.output.as_deref().is_some_and(target::is_gzip) {
        let error = Diagnostic::new(Code::InvalidConfig, "cannot compress a Parquet file with gzip");
        return console.refuse_alone(error.hint("remove `.gz`: Parquet has its own compression"));
    }

    let opened = Input::for_question(&arguments.sql)
        .and_then(|input| Ok((input, Target::open(arguments.output.as_deref(), arguments.overwrite)?)));
    let (input, mut target) = match opened {
        Ok(opened) => opened,
        Err(error) => return console.refuse_alone(error),
    };
    let memory = arguments.memory.as_ref().map(tiderace_crds::MemorySize::bytes);
    let mut asker = match Asker::new(console, memory, input.path(), &arguments.settings, Interrupt::listen(1)) {
        Ok(asker) => asker,
        Err(errors) => return console.refuse_all(&errors),
    };
    asker.format = format;
    asker.is_tsv = arguments.format.is_none() && arguments.output.as_deref().and_then(format_extension).as_deref() == Some("tsv");
    asker.screen = Screen::of(is_terminal, arguments.rows.unwrap_or_default());

    let source = SourceText { name: "<query>".to_owned(), text: sql };
    match asker.ask(&source, &mut target) {
        Asked::Answered => match target.finish() {
            Ok(()) => Exit::Success,
            Err(error) => console.refuse_alone(error),
        },
        Asked::Unread => Exit::Success,
        Asked::Refused(exit) => exit,
    }
}

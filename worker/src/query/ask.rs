//! Runs the statements of a text in order.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use tiderace_engine::connect::Secrets;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Result};
use tiderace_engine::plan::batch::{BatchOptions, BatchSession, Reading, Reply};
use tiderace_node::job::machine;
use tiderace_node::job_file::SourceText;

use super::grid::Screen;
use super::interrupt::Interrupt;
use super::output::Output;
use super::target::Target;
use super::waiting::Waiting;
use crate::args::AnswerFormat;
use crate::exit::Exit;
use crate::output::console::Console;
use crate::output::events::Events;
use crate::output::report::Located;

/// The memory limit of queries when the available memory is unknown.
const MEMORY_BYTES: u64 = 1 << 30;

/// Runs queries, and keeps the tables and views defined so far.
pub struct Asker<'c> {
    console: &'c Console,
    pub session: BatchSession,
    interrupt: Interrupt,
    events: Events,
    /// The output format.
    pub format: AnswerFormat,
    /// Whether CSV is separated by tabs.
    pub is_tsv: bool,
    /// Size limits of a printed table.
    pub screen: Screen,
    /// Whether to print how long each query took.
    pub tells_time: bool,
}

/// The outcome of running the statements.
pub enum Asked {
    /// All statements succeeded.
    Answered,
    /// The reader closed the output.
    Unread,
    /// A statement failed; its error has been printed.
    Refused(Exit),
}

impl<'c> Asker<'c> {
    /// Uses the machine's cores, and half of its memory unless `memory_bytes` is given.
    pub fn new(
        console: &'c Console,
        memory_bytes: Option<u64>,
        stdin: Option<PathBuf>,
        settings: &[(String, String)],
        interrupt: Interrupt,
    ) -> Result<Self, Diagnostics> {
        let memory = memory_bytes.or_else(|| machine::memory_available_bytes().map(|bytes| bytes / 2)).unwrap_or(MEMORY_BYTES);
        let session = BatchSession::new(BatchOptions {
            cores: machine::cores_available(),
            memory_bytes: usize::try_from(memory).unwrap_or(usize::MAX),
            home: std::env::var_os("HOME").map(PathBuf::from),
            stdin,
            config: settings.iter().cloned().collect(),
        })?;

        Ok(Self {
            console,
            session: session.with_connectors(crate::job::connectors::all()),
            interrupt,
            events: Events::collect(Secrets::default()),
            format: AnswerFormat::Table,
            is_tsv: false,
            screen: Screen::default(),
            tells_time: false,
        })
    }

    /// Runs the statements of `source`, writes their results and reports errors.
    pub fn ask(&mut self, source: &SourceText, target: &mut Target) -> Asked {
        let refused = |errors: &Diagnostics| Asked::Refused(self.console.refuse(&Located::in_file(errors, source), errors));
        let statements = match self.session.statements(&source.text) {
            Ok(statements) => statements,
            Err(errors) => return refused(&errors),
        };

        let mut answers = 0;
        for statement in &statements {
            let reading = Arc::new(Reading::default());
            self.interrupt.watch(Some(&reading));

            let waiting = Waiting::start(self.console, &reading);
            let started = self.tells_time.then(Instant::now);
            let outcome = self.session.run(statement, &reading).and_then(|reply| {
                answers += usize::from(!matches!(reply, Reply::Done));
                if answers > 1 && self.format != AnswerFormat::Table {
                    let error = Diagnostic::new(Code::InvalidArgument, "only the table format can print more than one result");
                    return Err(error.at(statement.span()).hint("run one query at a time, or combine them with UNION ALL"));
                }
                Output { format: self.format, is_tsv: self.is_tsv, screen: self.screen, waiting, started }.write(
                    self.console,
                    reply,
                    target,
                )
            });

            self.interrupt.watch(None);
            if let Some(signal) = self.interrupt.signal() {
                return Asked::Refused(Exit::Interrupted(signal));
            }

            for note in &self.session.take_notes() {
                self.console.info(note);
            }

            for note in &self.events.take() {
                self.console.info(note);
            }
            report_skipped(self.console, &reading);

            match outcome {
                Ok(true) => {}
                Ok(false) => return Asked::Unread,
                Err(error) => {
                    let errors = Diagnostics::from(error);
                    return Asked::Refused(self.console.refuse(&Located::in_file(&errors, source), &errors));
                }
            }
        }

        Asked::Answered
    }
}

/// Reports how many records were skipped, and why.
fn report_skipped(console: &Console, reading: &Reading) {
    let left_out = reading.left_out();
    if !left_out.is_empty() {
        let causes: Vec<String> = left_out.iter().map(|(code, count)| format!("{count} with {code} {}", code.title())).collect();
        console.info(&format!("skipped records: {}", causes.join(", ")));
    }
}

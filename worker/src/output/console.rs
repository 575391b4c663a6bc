//! The streams that a command writes to: rows go to stdout, and everything else to stderr.

use std::io::{self, IsTerminal, Write};

use tiderace_engine::error::{Class, Code, Diagnostic, Diagnostics};
use tiderace_node::job_file::{JobFile, SourceText, Unusable};

use super::report::{self, Located, Style};
use crate::args::{JobArgs, LogFormat};
use crate::exit::Exit;

/// Where a command writes.
#[derive(Debug)]
pub(crate) struct Console {
    pub style: Style,
    pub is_stdout_terminal: bool,
}

impl Console {
    pub fn new(format: LogFormat) -> Self {
        let is_terminal = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        let width =
            rustix::termios::tcgetwinsize(io::stderr()).ok().map(|size| usize::from(size.ws_col)).filter(|width| *width > 0);
        let style = Style { format, is_terminal, width: width.unwrap_or(100) };
        Self { style, is_stdout_terminal: io::stdout().is_terminal() }
    }

    /// Reads the job's file, or reports why it can't be used.
    pub fn read(&self, arguments: &JobArgs) -> Result<JobFile, Exit> {
        JobFile::read(&arguments.job).map_err(|unusable| self.refuse_file(&unusable))
    }

    /// Prints why a job's file can't be used.
    pub fn refuse_file(&self, unusable: &Unusable) -> Exit {
        self.refuse(&Located::in_file(&unusable.diagnostics, &unusable.source), &unusable.diagnostics)
    }

    /// Prints an informational message.
    pub fn info(&self, text: &str) {
        self.note(&match self.style.format {
            LogFormat::Text => format!("{text}\n"),
            LogFormat::Json => format!("{}\n", serde_json::json!({"level": "info", "event": "note", "message": text})),
        });
    }

    /// Writes to stdout. A closed pipe (`| head`) is not a failure.
    pub fn rows(&self, text: &str) -> Exit {
        let mut out = io::stdout().lock();
        match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            Ok(()) => Exit::Success,
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Success,
            Err(error) => self.refuse_alone(Diagnostic::new(Code::SinkUnavailable, format!("cannot write to stdout: {error}"))),
        }
    }

    /// Writes to stderr, ignoring errors: there is nowhere left to report them.
    pub fn note(&self, text: &str) {
        let _nobody_left: io::Result<()> = io::stderr().lock().write_all(text.as_bytes());
    }

    /// Prints errors with their source locations.
    pub fn refuse(&self, located: &[Located], diagnostics: &Diagnostics) -> Exit {
        self.note(&report::render(located, self.style));
        exit_of(diagnostics)
    }

    /// Prints errors without a source location.
    pub fn refuse_all(&self, diagnostics: &Diagnostics) -> Exit {
        let nowhere = SourceText { name: String::new(), text: String::new() };
        self.refuse(&Located::in_file(diagnostics, &nowhere), diagnostics)
    }

    /// Prints an error without a source location.
    pub fn refuse_alone(&self, diagnostic: Diagnostic) -> Exit {
        self.refuse_all(&Diagnostics::from(diagnostic))
    }
}

/// The exit code of a command whose job could not be started.
fn exit_of(diagnostics: &Diagnostics) -> Exit {
    let is_users = diagnostics.0.iter().any(|one| one.class() == Class::User);
    if is_users { Exit::UserError } else { Exit::Failed }
}

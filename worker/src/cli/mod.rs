//! The entry point: parses the arguments, dispatches the command and writes its output.

pub(crate) mod command;
mod config_file;
mod help;

use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::{ExplainFormat, JobPlan};
use tiderace_node::job::planning;
use tiderace_node::job_file::JobFile;

use self::command::{Cli, Command, InspectSubject};
use crate::args::{self, ExplainArgs, JobArgs, LogFormat, PlanFormat};
use crate::exit::{Exit, Outcome};
use crate::job::given;
use crate::job::{check, drop_slots};
use crate::output::console::Console;
use crate::output::layout::printable;
use crate::output::plan_picture;
use crate::output::report::Located;
use crate::reference::{error_pages, listing};
use crate::{diff, inspect, job_test, query, reader, run, savepoint, serve, snapshot_commands, top, workers};

/// Runs the command that the process's arguments name. An inconclusive `verify` counts as [`Exit::Failed`].
#[must_use]
pub fn main_with_arguments() -> Exit {
    match run_command() {
        Outcome::Exit(exit) => exit,
        Outcome::Inconclusive => Exit::Failed,
    }
}

/// Like [`main_with_arguments`], with all exit codes.
#[doc(hidden)]
pub fn main_with_exit_code() -> ExitCode {
    ExitCode::from(match run_command() {
        Outcome::Exit(exit) => exit.code(),
        Outcome::Inconclusive => 4,
    })
}

fn run_command() -> Outcome {
    if std::env::args_os().nth(1).is_some_and(|command| command == workers::child::COMMAND) {
        return workers::child::main().into();
    }

    let is_terminal = || io::stdin().is_terminal() && io::stdout().is_terminal();
    if std::env::args_os().len() == 1 && is_terminal() {
        return query::shell(&Console::new(LogFormat::Text)).into();
    }

    if std::env::args_os().len() == 1
        && let Some(exit) = query::run_piped(&Console::new(LogFormat::Text))
    {
        return exit.into();
    }

    match Cli::try_parse_from(args::process_arguments()) {
        Ok(cli) => Console::new(cli.log).run(cli.command),
        Err(error) => {
            let exit = if error.use_stderr() { Exit::Usage } else { Exit::Success };
            // If neither stream can be written, nothing can be reported.
            Outcome::Exit(if error.print().is_ok() { exit } else { Exit::Failed })
        }
    }
}

impl Console {
    fn run(&self, command: Command) -> Outcome {
        let exit = match command {
            Command::Run(arguments) => run::run(self, &arguments),
            Command::Top(arguments) => top::run(self, &arguments),
            Command::Query(arguments) => query::run(self, &arguments),
            Command::Schema(arguments) => query::schema::run(self, &arguments),
            Command::Check(arguments) => check::run(self, &arguments),
            Command::Explain(arguments) => self.explain(&arguments),
            Command::Diff(arguments) => diff::run(self, &arguments),
            Command::Savepoint(arguments) => savepoint::run(self, &arguments),
            Command::Resync(arguments) => crate::resync::run(self, &arguments),
            Command::Verify(arguments) => return crate::verify::run(self, &arguments),
            Command::Test(arguments) => job_test::run(self, &arguments),
            Command::Serve(arguments) => {
                let from_file = arguments.config.as_deref().map(|path| config_file::with_file(path, args::process_arguments()));
                from_file.unwrap_or(Ok(arguments)).map_or_else(|error| self.refuse_alone(error), |all| serve::run(self, all))
            }
            Command::Read(arguments) => reader::run(self, &arguments),
            Command::Transfer(command) => snapshot_commands::run(self, command),
            Command::Functions(arguments) => self.rows(&listing::functions_text(arguments.format)),
            Command::Connectors(arguments) => match listing::connectors_text(arguments.name.as_deref(), arguments.list.format) {
                Ok(text) => self.rows(&text),
                Err(hint) => {
                    let name = arguments.name.unwrap_or_default();
                    self.refuse_alone(Diagnostic::new(Code::UnknownConnector, format!("unknown connector '{name}'")).hint(hint))
                }
            },
            Command::Error(arguments) => match error_pages::page(&arguments.code) {
                Some(text) => self.rows(text),
                None => self.refuse_alone(
                    Diagnostic::new(Code::InvalidConfig, format!("unknown error code '{}'", arguments.code))
                        .hint("codes look like TR-1001"),
                ),
            },
            Command::Inspect(arguments) => match (arguments.subject, arguments.files) {
                (Some(InspectSubject::State(state)), _) => inspect::state::run(self, &state),
                (Some(InspectSubject::Savepoints(folder)), _) => inspect::savepoints::run(self, &folder),
                (None, Some(files)) => inspect::inspect(self, &files),
                (None, None) => Exit::Usage,
            },
            Command::Completions(arguments) => {
                let mut script = Vec::new();
                clap_complete::generate(arguments.shell, &mut Cli::command(), "tiderace", &mut script);
                self.rows(&String::from_utf8_lossy(&script))
            }
            Command::Man(arguments) => self.man(&arguments.folder),
            Command::DropSlots(arguments) => drop_slots::run(self, &arguments).err().unwrap_or(Exit::Success),
        };
        exit.into()
    }

    fn man(&self, folder: &Path) -> Exit {
        let written = std::fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Cli::command(), folder));
        match written {
            Ok(()) => Exit::Success,
            Err(error) => {
                self.refuse_alone(Diagnostic::new(Code::SinkUnavailable, format!("{}: {error}", folder.display())));
                Exit::Failed
            }
        }
    }

    fn explain(&self, arguments: &ExplainArgs) -> Exit {
        let (file, plan) = match self.plan(&arguments.job, arguments.trace) {
            Ok(planned) => planned,
            Err(exit) => return exit,
        };
        let text = match arguments.format {
            PlanFormat::Text => Ok(printable(&plan.explain(ExplainFormat::Text))),
            PlanFormat::Json => Ok(plan.explain(ExplainFormat::Json)),
            PlanFormat::Dot => Ok(printable(&plan.explain(ExplainFormat::Dot))),
            PlanFormat::Svg => plan_picture::svg(&plan.explain(ExplainFormat::Json)),
            PlanFormat::Html => plan_picture::html(&plan.explain(ExplainFormat::Json), &file.source.name),
        };

        match text {
            Ok(text) => self.rows(&format!("{}\n", text.trim_end())),
            Err(error) => self.refuse_alone(Diagnostic::new(Code::Internal, format!("cannot draw the plan: {error}"))),
        }
    }

    fn plan(&self, arguments: &JobArgs, prints_trace: bool) -> Result<(JobFile, JobPlan), Exit> {
        let file = self.read(arguments)?;
        let cores = given::cores_to_plan(arguments, &file).map_err(|error| self.refuse_alone(error))?;
        let given = given::to_plan(arguments, &file).map_err(|error| self.refuse_alone(error))?;
        if prints_trace {
            // Errors are reported below, along with those of the checks for several workers.
            let (_, trace) = planning::planner(&file, &given, file.replicas * cores).plan_traced(&file.sql);
            match self.rows(&printable(&trace)) {
                Exit::Success => {}
                exit => return Err(exit),
            }
        }

        match planning::plan_for_workers(&file, &given, file.replicas, cores) {
            Ok(plan) => Ok((file, plan)),
            Err(errors) => Err(self.refuse(&Located::in_sql(&errors, &file), &errors)),
        }
    }
}

//! The entry point: parses the arguments, dispatches the command and writes its output.

pub mod args;
pub mod exit;

use std::io::{self, IsTerminal, Write};
use std::path::Path;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use tiderace_engine::error::{Class, Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{ExplainFormat, JobPlan};
use tiderace_engine::runtime::graph::Role;

use crate::cli::args::{CheckArgs, CheckFormat, Cli, Command, ExplainArgs, JobArgs, LogFormat, PlanFormat, RunFlags, ServeFlags};
use crate::cli::exit::Exit;
use crate::job::job_file::{JobFile, SourceText};
use crate::job::planning::{self, Demand, Given};
use crate::job::{machine, plan_check, slots};
use crate::output::plan_picture;
use crate::output::report::{self, Located, Style};
use crate::reference::{error_pages, listing};
use crate::serve::termination;
use crate::{inspect, job_test, query, run, serve, top, workers};

/// Runs the command that the process's arguments name.
#[must_use]
pub fn main_with_arguments() -> Exit {
    if std::env::args_os().nth(1).is_some_and(|command| command == workers::child::COMMAND) {
        return workers::child::main();
    }
    let is_terminal = || io::stdin().is_terminal() && io::stdout().is_terminal();
    if std::env::args_os().len() == 1 && is_terminal() {
        return query::shell(&Console::new(LogFormat::Text));
    }
    if std::env::args_os().len() == 1
        && let Some(exit) = query::run_piped(&Console::new(LogFormat::Text))
    {
        return exit;
    }
    let parsed = Cli::command().try_get_matches_from(crate::cli::args::process_arguments());
    let ran = parsed.and_then(|matches| match matches.subcommand_matches(slots::COMMAND) {
        Some(own) => {
            let console = Console::new(own.get_one::<LogFormat>("log").copied().unwrap_or(LogFormat::Text));
            JobArgs::from_arg_matches(own).map(|job| slots::run(&console, &job).err().unwrap_or(Exit::Success))
        }
        None => Cli::from_arg_matches(&matches)
            .and_then(|cli| Console::new(cli.log).run(cli.command, matches.subcommand().map_or(&matches, |(_, own)| own))),
    });
    match ran {
        Ok(exit) => exit,
        Err(error) => {
            let exit = if error.use_stderr() { Exit::Usage } else { Exit::Success };
            // If neither stream can be written, nothing can be reported.
            if error.print().is_ok() { exit } else { Exit::Failed }
        }
    }
}

/// Where a command writes.
#[derive(Debug)]
pub(crate) struct Console {
    pub style: Style,
    pub is_stdout_terminal: bool,
}

impl Console {
    fn new(format: LogFormat) -> Self {
        let is_terminal = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        let width =
            rustix::termios::tcgetwinsize(io::stderr()).ok().map(|size| usize::from(size.ws_col)).filter(|width| *width > 0);
        let style = Style { format, is_terminal, width: width.unwrap_or(100) };
        Self { style, is_stdout_terminal: io::stdout().is_terminal() }
    }

    /// `own` has the flags that are not in the command's struct.
    fn run(&self, command: Command, own: &ArgMatches) -> Result<Exit, clap::Error> {
        Ok(match command {
            Command::Run(arguments) => run::run(self, &arguments, &RunFlags::from_arg_matches(own)?),
            Command::Top(arguments) => top::run(self, &arguments),
            Command::Query(arguments) => query::run(self, &arguments),
            Command::Schema(arguments) => query::schema(self, &arguments),
            Command::Check(arguments) => self.check(&arguments),
            Command::Explain(arguments) => self.explain(&arguments),
            Command::Test(arguments) => job_test::run(self, &arguments),
            Command::Serve(arguments) => serve::run(self, arguments, &ServeFlags::from_arg_matches(own)?),
            Command::Functions(arguments) => self.rows(&listing::functions_text(arguments.format)),
            Command::Connectors(arguments) => match listing::connectors_text(arguments.name.as_deref(), arguments.list.format) {
                Ok(text) => self.rows(&text),
                Err(hint) => {
                    let name = arguments.name.unwrap_or_default();
                    self.refuse_alone(
                        Diagnostic::new(Code::UnknownConnector, format!("there is no connector '{name}'")).hint(hint),
                    )
                }
            },
            Command::Error(arguments) => match error_pages::page(&arguments.code) {
                Some(text) => self.rows(text),
                None => self.refuse_alone(
                    Diagnostic::new(Code::InvalidConfig, format!("there is no error code '{}'", arguments.code))
                        .hint("codes look like TR-1001"),
                ),
            },
            Command::Inspect(arguments) => inspect::inspect(self, &arguments),
            Command::Completions(arguments) => {
                let mut script = Vec::new();
                clap_complete::generate(arguments.shell, &mut Cli::command(), "tiderace", &mut script);
                self.rows(&String::from_utf8_lossy(&script))
            }
            Command::Man(arguments) => self.man(&arguments.folder),
        })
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

    fn check(&self, arguments: &CheckArgs) -> Exit {
        if arguments.format == CheckFormat::Json {
            return self.check_as_json(arguments);
        }
        match self.plan(&arguments.job) {
            Ok((file, plan)) => {
                plan_check::notes(&plan, &file).iter().for_each(|note| self.info(note));
                let count = |is: fn(&Role) -> bool| plan.graph.nodes.iter().filter(|node| is(&node.role)).count();
                let (sources, sinks) = (count(|r| matches!(r, Role::Source(_))), count(|r| matches!(r, Role::Sink(_))));
                self.info(&format!(
                    "{}: no errors; {sources} sources, {sinks} sinks, {} nodes",
                    file.source.name,
                    plan.graph.nodes.len()
                ));
                Exit::Success
            }
            Err(exit) => exit,
        }
    }

    /// Always prints one line of JSON, even on errors: the caller is a program that can't read stderr.
    fn check_as_json(&self, arguments: &CheckArgs) -> Exit {
        let reply = plan_check::check(arguments);
        if let Some(path) = &arguments.termination_log {
            termination::write_plan_check(path, &reply);
        }
        let valid = reply.valid;
        match self.rows(&format!("{}\n", plan_check::to_json(&reply))) {
            Exit::Success if !valid => Exit::UserError,
            exit => exit,
        }
    }

    fn explain(&self, arguments: &ExplainArgs) -> Exit {
        let (file, plan) = match self.plan(&arguments.job) {
            Ok(planned) => planned,
            Err(exit) => return exit,
        };
        let text = match arguments.format {
            PlanFormat::Text => Ok(plan.explain(ExplainFormat::Text)),
            PlanFormat::Json => Ok(plan.explain(ExplainFormat::Json)),
            PlanFormat::Dot => Ok(plan.explain(ExplainFormat::Dot)),
            PlanFormat::Svg => plan_picture::svg(&plan.explain(ExplainFormat::Json)),
            PlanFormat::Html => plan_picture::html(&plan.explain(ExplainFormat::Json), &file.source.name),
        };
        match text {
            Ok(text) => self.rows(&format!("{}\n", text.trim_end())),
            Err(error) => self.refuse_alone(Diagnostic::new(Code::Internal, format!("the plan can't be drawn: {error}"))),
        }
    }

    fn plan(&self, arguments: &JobArgs) -> Result<(JobFile, JobPlan), Exit> {
        let file = self.read(arguments)?;
        let cores = if file.replicas > 1 {
            // The plan is for the cluster, whatever this machine has.
            arguments.cores.map_or_else(|| plan_check::planned_cores(&file), usize::from)
        } else {
            Demand::decide(&file, arguments.cores, machine::cores_available()).map_err(|error| self.refuse_alone(error))?.cores
        };
        let given = Given::to_plan(arguments, &file).map_err(|error| self.refuse_alone(error))?;
        match planning::plan_for_workers(&file, &given, file.replicas, cores) {
            Ok(plan) => Ok((file, plan)),
            Err(errors) => Err(self.refuse(&Located::in_sql(&errors, &file), &errors)),
        }
    }

    /// Reads the job's file, or reports why it can't be used.
    pub fn read(&self, arguments: &JobArgs) -> Result<JobFile, Exit> {
        JobFile::read(&arguments.job)
            .map_err(|unusable| self.refuse(&Located::in_file(&unusable.diagnostics, &unusable.source), &unusable.diagnostics))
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
            Err(error) => self.refuse_alone(Diagnostic::new(Code::SinkUnavailable, format!("stdout can't be written: {error}"))),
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

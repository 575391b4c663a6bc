//! `tiderace run --workers N`: a job on several processes of one machine, through the same Raft and network code as on Kubernetes.
//!
//! ```text
//! parent ── job, stop ──▶ worker 0 ◀── Raft and rows, mTLS on loopback ──▶ worker 1 …
//!    ▲                       │ │
//!    └─ progress, printed rows ┘ └─▶ DIRECTORY/worker-0: checkpoints, Raft log, results
//! ```
//! The parent does what the operator and the kubelet do for pods, and takes no part in the job itself.

pub(crate) mod child;
mod messages;
mod process;
mod results;
mod supervisor;

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use serde_json::json;
use tempfile::TempDir;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{Edition, JobPlan, PlanVersion, ViewQuery};
use tiderace_engine::runtime::RunOptions;
use tiderace_engine::runtime::remote::{WorkingDirectory, is_remote, location_of};
use tiderace_engine::runtime::restore::{self, Prepared, StoredCheckpoint};
use tiderace_node::job::planning::{self, Demand, Given};
use tiderace_node::job::{machine, plan_check};
use tiderace_node::job_file::JobFile;
use tiderace_node::local::{self, Directory, LocalConfig, Shape, Stored, WorkerDirectory};
use tiderace_runner::group::Pem;
use tiderace_runner::{Restore, checkpoint_location};

use self::messages::{Assignment, End};
use self::supervisor::Supervisor;
use crate::args::{LogFormat, RunArgs};
use crate::exit::Exit;
use crate::foreground::restart::Restarts;
use crate::foreground::{self, Screen, Totals};
use crate::job::given;
use crate::job::restore::Starting;
use crate::listen::{FINISHED_NOTE, Listen};
use crate::output::console::Console;
use crate::output::dropped_rows::LeftOut;
use crate::output::layout::printable;
use crate::output::progress::{bytes, counted, grouped};
use crate::output::report::Located;
use crate::output::summary::{Ending, Summary};
use crate::top::{self, Sample, Socket};

/// How often the progress is updated.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long workers may take to exit before they are killed, normally and after a second signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
const ABORT_TIMEOUT: Duration = Duration::from_millis(300);

/// A checked job, before any process is started.
struct Launch<'a> {
    console: &'a Console,
    file: &'a JobFile,
    given: Given,
    plan: JobPlan,
    queries: Vec<ViewQuery>,
    shape: Shape,
    copies: usize,
    /// The workers of the directory's newest checkpoint, or of its last start if it has none.
    stored_workers: usize,
    restore: Restore,
    /// The checkpoint directory, if the user has named none. It is removed unless the job starts.
    temporary: Option<TempDir>,
    /// Whether the user has named the checkpoint directory.
    is_named: bool,
    listen: Option<Listen>,
}

/// How the job ended, for the parent.
enum Outcome {
    Ended(End),
    /// It has finished, its results were shown with this exit status, and it was served until a signal.
    Served(Exit),
    /// By a second signal.
    Aborted(u8),
    Failed(Diagnostic),
}

/// Runs the job of `file` on `workers` processes.
pub(crate) fn run(console: &Console, file: &JobFile, arguments: &RunArgs, workers: usize, restarts: &Restarts) -> Exit {
    let launched = Launch::check(console, file, arguments, workers).and_then(|mut launch| launch.run(arguments, restarts));
    launched.unwrap_or_else(|errors| console.refuse(&Located::in_sql(&errors, file), &errors))
}

/// How many copies the flag or the manifest asks for.
fn copies_wanted(file: &JobFile, arguments: &RunArgs, workers: usize, location: &Path) -> Result<usize, Diagnostic> {
    let copies = arguments.copies.map_or(file.copies.min(workers), usize::from);
    let (why, hint) = if copies > workers {
        (format!("each of the {workers} workers keeps at most one"), "raise --workers, or lower --copies")
    } else if copies > 1 && is_remote(location) {
        ("the checkpoints are in a bucket, where every worker can read them already".to_owned(), "use a folder, or --copies 1")
    } else {
        return Ok(copies);
    };
    Err(Diagnostic::new(Code::InvalidConfig, format!("cannot keep {copies} copies: {why}")).hint(hint))
}

impl<'a> Launch<'a> {
    fn check(console: &'a Console, file: &'a JobFile, arguments: &RunArgs, workers: usize) -> Result<Self, Diagnostics> {
        let given = given::to_run(&arguments.job, file)?;
        let needs_one = |what: &str| {
            Diagnostic::new(Code::NeedsOneWorker, format!("{what} cannot be used with --workers"))
                .hint("run the job without --workers")
        };

        // This plan only tells the settings and whether the input ends. A job may resume with the first plan version.
        let to_run = |given: &Given| planning::plan_to_run(file, given, &Demand { cores: 1, note: None }, arguments.changes);
        let first = to_run(&given).or_else(|errors| {
            let mut earlier = given.clone();
            earlier.settings.insert("plan.version".to_owned(), PlanVersion::FIRST.to_string());
            to_run(&earlier).map_err(|_| errors)
        })?;

        if !first.analyses.is_empty() {
            return Err(needs_one("EXPLAIN ANALYZE").into());
        }

        let named = checkpoint_location(
            arguments.checkpoint_dir.as_deref(),
            Some(&first),
            &planning::planner(file, &given, 1),
            &file.sql,
        );
        named.is_none().then(|| tiderace_runner::check_needs_no_restore(&first)).transpose()?;

        let temporary = named.is_none().then(|| arguments.restore.check_unused().and_then(|()| local::temporary()));
        let temporary = temporary.transpose()?;
        let location = named.as_deref().or(temporary.as_ref().map(TempDir::path)).unwrap_or(Path::new(""));
        let working = WorkingDirectory::open(location, workers, &|text| console.info(text))?;
        let copies = copies_wanted(file, arguments, workers, location)?;
        let is_restored = arguments.restore.restore_from.is_some();
        local::recover(working.path(), is_restored)?;

        let stored = Stored::read(working.path(), !is_remote(location) && !is_restored)?;
        let stored_workers = stored.workers().unwrap_or(workers);
        let Stored { checkpoint: own, record: before } = stored;
        let available = machine::cores_available();
        let cores = match &before {
            Some(record) if arguments.job.cores.is_none() && record.shape.workers == workers => record.shape.cores,
            _ if arguments.job.cores.is_some() => Demand::decide(file, arguments.job.cores, available)?.cores,
            _ => {
                let most = RunOptions::CORES_MAX.min(file.max_parallelism as usize);
                let share = available.min(most) / workers;
                file.cores.map_or(share, |cores| cores.count().min(share)).max(1)
            }
        };
        planning::check_size(file, workers, cores)?;

        // The rows of a final table are in the workers' folders, and neither in a bucket nor in another job's state.
        let has_all_rows = !is_remote(location) && !is_restored && (own.is_none() || before.is_some());
        let shape = Shape { workers, cores, collects_results: !first.results.is_empty() && has_all_rows };

        if let Some(before) = before.filter(|_| own.is_some()) {
            before.shape.check(&shape, working.path())?;
        }

        let planner = planning::planner(file, &given, workers * cores).collect_results(shape.collects_results);
        let starting = Starting { console, file, given: &given, arguments: &arguments.restore };
        let (restore, mut plan) = starting.plan(&planner, working)?;

        // The parent's sinks are never opened.
        results::redirect(&mut plan, &WorkerDirectory::of(Path::new(""), 0));
        if workers > 1 {
            planning::check_workers(&plan).map_err(|error| given.secrets.redact_diagnostic(error))?;
        }

        let query = |sql: &String| ViewQuery::plan(&plan.views, plan.settings.zone, sql);
        let queries =
            arguments.query.iter().map(query).collect::<Result<_, _>>().map_err(|error| Diagnostic { span: None, ..error })?;
        let listen = Listen::decide(&arguments.serving, &plan, temporary.is_none().then(|| restore.directory()))?;

        Ok(Self {
            console,
            file,
            given,
            plan,
            queries,
            shape,
            copies,
            stored_workers,
            restore,
            is_named: temporary.is_none(),
            temporary,
            listen,
        })
    }

    fn run(&mut self, arguments: &RunArgs, restarts: &Restarts) -> Result<Exit, Diagnostics> {
        let console = self.console;
        for note in &plan_check::notes(&self.plan.notes, self.file) {
            console.info(note);
        }

        let mut printed = self.plan.texts.iter().map(|text| console.rows(&format!("{}\n", printable(text.trim_end()))));
        if let Some(exit) = printed.find(|exit| *exit != Exit::Success) {
            return Ok(exit);
        }
        if self.plan.graph.nodes.is_empty() {
            return Ok(Exit::Success);
        }

        let signals = restarts.signals();
        restarts.watch(&self.plan)?;
        let mut directory = Directory::begin(self.restore.directory().to_owned(), self.shape, self.stored_workers, self.copies)?;

        let options = foreground::job_options(self.file, arguments, &self.plan, self.shape.workers, self.shape.cores);
        let target = self.restore.target(&self.plan, &options, Some(self.shape.workers))?;
        let starting = Starting { console, file: self.file, given: &self.given, arguments: &arguments.restore };
        let prepared = starting.prepare(&self.restore, &self.plan, &target)?;
        if let Some(stored) = self.restore.stored() {
            console.info(&foreground::resume_note(stored, &prepared, !self.queries.is_empty() || self.listen.is_some()));
        }

        let mut supervisor = Supervisor::start(self.assignment(arguments, options, &directory, &prepared)?, &self.plan.graph)?;
        supervisor.is_restoring = arguments.restore.restore_from.is_some();
        let is_temporary = self.temporary.take().map(TempDir::keep).is_some();
        self.announce(&supervisor, &directory);

        let resumed = self.restore.stored().map_or(0, StoredCheckpoint::version);
        let mut outcome = self.watch(&mut supervisor, &mut directory, restarts, resumed);
        if let Outcome::Failed(failure) = &outcome
            && !supervisor.is_stopping
            && let Some(why) = &restarts.after_failure(&self.plan, failure)
        {
            console.info(why);
        }

        let progress = supervisor.progress();
        if let (Outcome::Ended(End::Finished), Some(signals)) = (&outcome, signals)
            && self.listen.is_some()
            && !supervisor.is_stopping
        {
            let (exit, _) = self.conclude(outcome, &supervisor, &directory);
            outcome = self.linger(&mut supervisor, signals).map_or_else(Outcome::Failed, |()| Outcome::Served(exit));
        }

        if let Some(other) = dismiss(&mut supervisor, &outcome, signals)
            && matches!(outcome, Outcome::Ended(_) | Outcome::Served(_))
        {
            outcome = other;
        }

        if let Err(error) = local::bring_home(&directory.path, &directory.record, false) {
            console.info(&format!("a worker's folder may be outdated until the job resumes: {}", error.message));
        }

        // What is left was for a start that has failed; the next one would remove it, too.
        drop(restore::discard(&target));
        for note in &supervisor.last_notes {
            console.info(note);
        }

        if restarts.is_due() {
            return Ok(Exit::Success);
        }

        let (exit, ending) = self.conclude(outcome, &supervisor, &directory);
        let has_finished = ending == Ending::Finished || supervisor.counts().any(|counts| counts.is_complete);
        let path = directory.path.display().to_string();
        if is_temporary && !(has_finished && exit == Exit::Success) {
            console.info(&format!("to resume the job, run it with --workers {} --checkpoint-dir {path}", self.shape.workers));
        } else if is_temporary && let Err(error) = directory.remove() {
            console.info(&format!("cannot remove {path}: {error}"));
        }
        self.note_traffic(&supervisor);

        let summary = foreground::summary(self.file, self.shape.workers * self.shape.cores, &progress, ending);
        let memory_peak_bytes = supervisor.counts().map(|counts| counts.memory_peak_bytes).sum();
        foreground::show_summary(console, &Summary { memory_peak_bytes, ..summary }, LeftOut::of(&progress));
        Ok(exit)
    }

    fn assignment(
        &self,
        arguments: &RunArgs,
        options: RunOptions,
        directory: &Directory,
        prepared: &Prepared,
    ) -> Result<Assignment, Diagnostic> {
        // A port is unbound while its worker starts or restarts. On a loopback address of the job's own, no other job takes it then.
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        let own = Ipv4Addr::new(127, 128 | high, middle, low);

        // All stay bound until each has its port, so that they differ.
        let bind = |_| TcpListener::bind((own, 0)).or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let listeners: std::io::Result<Vec<_>> = (0..self.shape.workers).map(bind).collect();
        let addresses = listeners.and_then(|all| all.iter().map(|one| Ok(one.local_addr()?.to_string())).collect());
        let addresses = addresses.map_err(|error| {
            Diagnostic::new(Code::PortUnavailable, format!("cannot listen on 127.0.0.1: {error}"))
                .hint("workers need the loopback interface; without --workers the job needs no network")
        })?;
        let tls = Pem::generate()
            .map_err(|error| Diagnostic::new(Code::Certificates, format!("cannot create certificates: {error}")))?;

        let node = LocalConfig {
            ordinal: 0,
            addresses,
            tls,
            directory: directory.path.clone(),
            epoch: directory.record.epoch,
            copies: self.copies,
            expects_checkpoint: directory.record.has_checkpoint,
            has_run: false,
            definition: self.plan.definition().to_owned(),
            reopens_finished: prepared.reopens_finished || self.listen.is_some() || !self.queries.is_empty(),
        };
        Ok(Assignment {
            node,
            cores: self.shape.cores,
            memory_bytes: options.memory_bytes,
            pin: options.pin,
            collects_results: self.shape.collects_results,
            exports_views: !self.queries.is_empty(),
            name: self.file.name.clone(),
            sql: self.file.sql.clone(),
            max_parallelism: self.file.max_parallelism,
            settings: planning::config(self.file, &self.given),
            variables: self.given.variables.clone(),
            secrets: arguments.job.secrets.clone(),
            state_directory: options.state_directory,
            record: self.restore.migration.record.clone(),
            plan_version: self.plan.version().number(),
            is_first_edition: self.plan.edition() == Edition::First,
            listen: self.listen.clone(),
        })
    }

    fn announce(&self, supervisor: &Supervisor, directory: &Directory) {
        let Shape { workers, cores, .. } = self.shape;
        let processes = supervisor.process_ids();
        let path = location_of(&directory.path).display().to_string();
        let list = processes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        self.console.note(&match self.console.style.format {
            LogFormat::Text => {
                let workers = counted(workers as u64, "worker");
                let cores = counted(cores as u64, "core");
                format!("{workers} with {cores} each (PID {list}), checkpoints in {path}\n")
            }
            LogFormat::Json => {
                let line =
                    json!({"level": "info", "event": "workers", "processes": processes, "cores": cores, "directory": path});
                format!("{line}\n")
            }
        });
    }

    /// Shows the job's progress until it ends. `resumed` is the checkpoint that it started from.
    fn watch(&self, workers: &mut Supervisor, directory: &mut Directory, restarts: &Restarts, resumed: u64) -> Outcome {
        let console = self.console;
        let totals = Totals::of(&self.plan.graph);
        let mut screen = Screen::new(console, &self.plan.graph, &totals.observe(&workers.progress(), &[]));
        let sample = |workers: &Supervisor| {
            let warnings = workers.counts().flat_map(|counts| counts.warnings.clone()).collect();
            Sample::new(&self.file.name, &workers.progress(), Some(workers.checkpoint.saturating_sub(resumed)), warnings)
        };

        // The job runs even if the socket can't be opened.
        let socket = Socket::open().ok().map(|socket| socket.with_directory(Some(&directory.path)));
        let mut sampled = (Instant::now(), sample(workers));
        let mut is_announced = false;
        loop {
            let notes = workers.poll(POLL_INTERVAL);
            let Directory { path, record, .. } = &mut *directory;
            match notes.and_then(|notes| record.note_checkpoint(path, workers.checkpoint, resumed).map(|()| notes)) {
                Ok(notes) => {
                    for note in &notes {
                        screen.say(console, note);
                    }
                }
                Err(error) => return Outcome::Failed(error),
            }

            if let Some((listen, is_running)) = workers.listening().filter(|_| !is_announced) {
                screen.print(console, &listen.announcement(&self.file.name, &self.plan, is_running, console.style.format));
                is_announced = true;
            }

            if let Some(end) = workers.end() {
                if socket.as_ref().is_some_and(Socket::is_asked_to_stop) {
                    restarts.withdraw();
                }
                if end != End::Interrupted
                    && let Some(socket) = &socket
                {
                    socket.confirm_stop();
                }
                return Outcome::Ended(end);
            }

            match restarts.signals().and_then(|signals| signals.try_recv().ok()) {
                Some(signal) if !restarts.withdraw() && workers.is_stopping => return Outcome::Aborted(signal),
                Some(_) => {
                    screen.say(console, "stopping: taking a final checkpoint (press Ctrl-C again to abort)");
                    workers.stop();
                }
                None if workers.is_stopping => {}
                None if socket.as_ref().is_some_and(Socket::is_asked_to_stop) => {
                    screen.say(console, foreground::STOP_REQUESTED);
                    workers.stop();
                }
                None if workers.counts().any(|counts| counts.is_complete) => workers.stop(),
                None if workers.counts().any(|counts| counts.is_abandoned) => {
                    screen.say(console, "stopping: the output pipe was closed");
                    workers.stop();
                }
                None => {
                    let is_wanted = workers.counts().any(|counts| counts.wants_restart);
                    let for_tables = || restarts.begin(is_wanted.then_some(Restarts::TABLES_CHANGED));
                    // A restart would not find a temporary directory again.
                    if let Some(why) = restarts.poll(self.is_named.then_some(&self.restore)).or_else(for_tables) {
                        screen.say(console, &why);
                        workers.stop();
                    }
                }
            }

            if let Some(socket) = &socket {
                socket.answer(|| sample(workers));
            }

            if sampled.0.elapsed() >= top::INTERVAL {
                let now = sample(workers);
                screen.set_bottleneck(&now, &sampled.1);
                sampled = (Instant::now(), now);
            }

            let now = workers.progress();
            screen.show(console, &totals.observe(&now, &workers.backlogs()), &now);
        }
    }

    /// Keeps the workers of a finished job until a signal arrives.
    fn linger(&self, workers: &mut Supervisor, signals: &Receiver<u8>) -> Result<(), Diagnostic> {
        self.console.info(FINISHED_NOTE);
        while signals.try_recv().is_err() {
            for note in &workers.poll_finished(POLL_INTERVAL)? {
                self.console.info(note);
            }
        }
        Ok(())
    }

    /// Shows the results or the error.
    fn conclude(&self, outcome: Outcome, supervisor: &Supervisor, directory: &Directory) -> (Exit, Ending) {
        let fail = |error| {
            let errors = Diagnostics::from(self.given.secrets.redact_diagnostic(error));
            self.console.refuse(&Located::in_sql(&errors, self.file), &errors);
            Exit::Failed
        };

        let show = || match self.import(supervisor, directory) {
            Ok(()) => foreground::show_results(self.console, &self.plan, &self.queries),
            Err(error) => fail(error),
        };
        match outcome {
            Outcome::Ended(End::Finished) => (show(), Ending::Finished),
            Outcome::Served(exit) => (exit, Ending::Finished),
            Outcome::Ended(End::Stopped) => (show(), Ending::Stopped),
            Outcome::Ended(End::Idle) => (Exit::Success, Ending::Stopped),
            Outcome::Ended(End::Interrupted) => {
                self.console.info("a worker was lost before the final checkpoint: the job will resume from the previous one");
                (Exit::Failed, Ending::Aborted)
            }
            Outcome::Aborted(signal) if supervisor.is_restoring => {
                self.console.info("aborted during the restore: run the job with --restore-from again");
                (Exit::Interrupted(signal), Ending::Aborted)
            }
            Outcome::Aborted(signal) => {
                self.console.info("aborted: the job will resume from its last checkpoint");
                (Exit::Interrupted(signal), Ending::Aborted)
            }
            Outcome::Failed(error) => (fail(error), Ending::Failed),
        }
    }

    /// Reads the workers' results and views into the parent's plan.
    fn import(&self, supervisor: &Supervisor, directory: &Directory) -> Result<(), Diagnostic> {
        let workers: Vec<_> = (0..self.shape.workers).map(|ordinal| WorkerDirectory::of(&directory.path, ordinal)).collect();
        results::import_results(&self.plan, &workers)?;
        if self.queries.is_empty() {
            return Ok(());
        }

        if !supervisor.has_views() {
            return Err(Diagnostic::new(
                Code::RunInterrupted,
                "the job ended before every worker had reported its part of the views",
            )
            .hint("run it again with the same --checkpoint-dir: the views are restored from its last checkpoint"));
        }

        results::import_views(&self.plan, &workers)
    }

    fn note_traffic(&self, supervisor: &Supervisor) {
        let (sent_rows, sent_bytes) = supervisor.sent();
        let restarts = supervisor.restarts;
        self.console.note(&match self.console.style.format {
            LogFormat::Text if restarts > 0 => {
                format!("{}: the counts include rows that were read again\n", counted(restarts.into(), "restart"))
            }
            LogFormat::Text if supervisor.was_interrupted => {
                "a run was interrupted: the counts include rows that were read again\n".to_owned()
            }
            LogFormat::Text => format!("the workers exchanged {} rows, {}\n", grouped(sent_rows), bytes(sent_bytes)),
            LogFormat::Json => {
                let startup_ms = supervisor.startup.map(|time| time.as_millis() as u64);
                let line = json!({
                    "level": "info", "event": "network", "sent_rows": sent_rows, "sent_bytes": sent_bytes,
                    "restarts": restarts, "startup_ms": startup_ms,
                });
                format!("{line}\n")
            }
        });
    }
}

/// Ends the workers, and waits until what they have printed is written. Returns what kept it from that.
fn dismiss(supervisor: &mut Supervisor, outcome: &Outcome, signals: Option<&Receiver<u8>>) -> Option<Outcome> {
    let is_aborted = matches!(outcome, Outcome::Aborted(_));
    let mut is_flushed = supervisor.dismiss(if is_aborted { ABORT_TIMEOUT } else { EXIT_TIMEOUT }).map(|()| is_aborted);
    while is_flushed == Ok(false) {
        // The reader of stdout, such as a pager, may never read the rest.
        if let Some(signal) = signals.and_then(|signals| signals.try_recv().ok()) {
            return Some(Outcome::Aborted(signal));
        }
        std::thread::sleep(Duration::from_millis(5));
        is_flushed = supervisor.is_flushed();
    }

    is_flushed.err().map(Outcome::Failed)
}

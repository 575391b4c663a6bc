//! `tiderace run`: starts a planned job, shows its progress, stops it on a signal, reports how it ended.

mod listening;
pub(crate) mod restart;
mod startup;
mod watch;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tiderace_engine::connect::{KnownInput, Slot};
use tiderace_engine::error::{Diagnostic, Diagnostics};
use tiderace_engine::plan::{JobPlan, ViewQuery};
use tiderace_engine::runtime::graph::{Graph, Role};
use tiderace_engine::runtime::remote::{WorkingDirectory, location_of};
use tiderace_engine::runtime::restore::{Prepared, StoredCheckpoint, discard};
use tiderace_engine::runtime::{CheckpointStats, JobProgress, NodeKind, RunOptions};
use tiderace_runner::{Restore, RunEnd, Runner, StopSignal, checkpoint_location, checkpoint_options};

use self::listening::Listening;
use self::restart::Restarts;
use self::watch::{Terminal, Watch};
use crate::cli::args::{LogFormat, RunArgs};
use crate::cli::exit::Exit;
use crate::job::connectors::ConnectorReport;
use crate::job::job_file::JobFile;
use crate::job::machine;
use crate::job::plan_check;
use crate::job::planning::{self, Demand, Given};
use crate::job::restore::Starting;
use crate::job::slots::Slots;
use crate::output::console::Console;
use crate::output::dropped_rows::LeftOut;
use crate::output::events::Events;
use crate::output::layout::printable;
use crate::output::progress::{self, Live, Meter, Observation, SinkObservation, SourceObservation};
use crate::output::report::Located;
use crate::output::result_table::ResultTable;
use crate::output::summary::{Ending, Summary};
use crate::serving::local::Listen;
use crate::top::Sample;
use crate::workers;

/// How often `--log json` gets a line.
const JSON_INTERVAL: Duration = Duration::from_secs(1);
/// How often a log that is not a terminal gets a line.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) const STOP_REQUESTED: &str = "stopping: requested by `tiderace savepoint`";

/// Runs the job of `arguments` to its end.
pub(crate) fn run(console: &Console, arguments: &RunArgs) -> Exit {
    let file = match console.read(&arguments.job) {
        Ok(file) => file,
        Err(exit) => return exit,
    };
    if let Some(count) = arguments.workers {
        return Restarts::repeat(arguments, |arguments, restarts| {
            workers::run(console, &file, arguments, count.into(), restarts)
        });
    }

    if file.replicas > 1 {
        let count = file.replicas;
        console.info(&format!(
            "the manifest has {count} replicas, but the job runs in one process; use --workers {count} to start them all"
        ));
    }

    let demand = match Demand::decide(&file, arguments.job.cores, machine::cores_available()) {
        Ok(demand) => demand,
        Err(error) => return console.refuse_alone(error),
    };
    if let Some(note) = &demand.note {
        console.info(note);
    }

    let given = match Given::by(&arguments.job, &file) {
        Ok(given) => given,
        Err(error) => return console.refuse_alone(error),
    };
    let events = Events::collect(given.secrets.clone());

    Restarts::repeat(arguments, |arguments, restarts| {
        let starting = Starting { console, file: &file, given: &given, arguments: &arguments.restore };
        start(&starting, arguments, &demand, &events, restarts)
    })
}

/// Runs the job in this process until it ends, or must start again.
fn start(starting: &Starting<'_>, arguments: &RunArgs, demand: &Demand, events: &Events, restarts: &Restarts) -> Exit {
    let Starting { console, file, given, .. } = *starting;
    let (plan, restore) = match plan_job(starting, arguments, demand) {
        Ok((plan, restore)) => (Arc::new(plan), restore),
        Err(errors) => return console.refuse(&Located::in_sql(&errors, file), &errors),
    };
    for note in &plan_check::notes(&plan.notes, file) {
        console.info(note);
    }

    let serving = match Listen::decide(&arguments.serving, &plan, restore.as_ref().map(Restore::directory)) {
        Ok(serving) => serving,
        Err(error) => return console.refuse_alone(error),
    };
    let queries = match plan_queries(&plan, &arguments.query) {
        Ok(queries) => queries,
        Err(error) => return console.refuse_alone(Diagnostic { span: None, ..error }),
    };
    machine::fit_pages_to(&plan.graph);

    let options = job_options(file, arguments, &plan, 1, demand.cores);
    let exit = show_explanations(console, &plan, &options);
    if exit != Exit::Success || plan.graph.nodes.is_empty() {
        return exit;
    }

    let (mut listening, feed) = match serving.map(|how| Listening::open(how, &file.name, &plan, &given.secrets)).transpose() {
        Ok(opened) => opened.unzip(),
        Err(error) => return console.refuse_alone(error),
    };
    let has_queries = !queries.is_empty() || listening.is_some();

    // Before the restore, which counts only once the job has taken a checkpoint.
    let signals = restarts.signals();
    let prepare = |restore: &Restore| {
        restarts.watch(&plan)?;
        let target = restore.target(&plan, &options, None)?;
        let prepared = starting.prepare(restore, &plan, &target)?;
        if let Some(stored) = restore.stored() {
            console.info(&resume_note(stored, &prepared, has_queries));
        }
        Ok((checkpoint_options(&plan, target.directory.clone(), has_queries || prepared.reopens_finished), target))
    };

    let (checkpoints, target) = match restore.as_ref().map(prepare).transpose() {
        Ok(prepared) => prepared.unzip(),
        Err(error) => return console.refuse_alone(error),
    };
    let totals = Totals::of(&plan.graph);
    let stop = StopSignal::default();
    let terminal = Terminal { console, name: &file.name, totals, events, signals, restarts, stop: &stop };
    let mut watch = Watch::new(terminal, restore.as_ref(), listening.as_mut(), feed);
    let (end, run) = match Runner::new(RunOptions { checkpoints, ..options }, &stop).run_alone(plan.clone(), &mut watch) {
        Ok((end, Some(run))) => (end, run),
        Ok((_, None)) => return Exit::Success,
        Err(error) => return console.refuse_alone(error),
    };

    let has_failed_unasked = matches!(end, RunEnd::Failed(_)) && !stop.is_requested();
    if has_failed_unasked && let Some(why) = &restarts.after_failure(&plan) {
        console.info(why);
    }

    let aborted_by = watch.aborted_by();
    let (ending, failure) = match end {
        RunEnd::Finished => (Ending::Finished, None),
        RunEnd::Failed(error) => (Ending::Failed, Some(run.with_refused_record(error))),
        _ => (if aborted_by.is_some() { Ending::Aborted } else { Ending::Stopped }, None),
    };
    log_checkpoints(console, run.job.checkpoint_stats().filter(|_| matches!(ending, Ending::Finished | Ending::Stopped)));

    let progress = run.job.progress();
    let summary = summary(file, demand.cores, &progress, ending);
    let left_out = LeftOut::of(&progress);

    if let Some(listening) = &listening
        && let Some(error) = &failure
    {
        listening.show_failure(error);
    }
    drop(listening.take_if(|_| summary.ending != Ending::Finished));

    // What is left was for a start that has failed; the next one would remove it, too.
    if let Some(target) = &target {
        _ = discard(target);
    }

    for text in &events.take() {
        console.info(text);
    }

    if restarts.is_due() {
        if !has_failed_unasked && let Some(error) = &failure {
            console.info(&given.secrets.redact(&error.message));
        }
        return Exit::Success;
    }

    for (_, slot) in Slots::of(&plan.graph).taken() {
        console.info(&slot_note(&slot, given));
    }

    let exit = match failure {
        None => aborted_by.map_or_else(|| show_results(console, &plan, &queries), Exit::Interrupted),
        Some(error) => {
            let errors = Diagnostics::from(given.secrets.redact_diagnostic(error));
            console.refuse(&Located::in_sql(&errors, file), &errors);
            Exit::Failed
        }
    };

    if aborted_by.is_some() {
        run.abandon();
    } else if let Some((listening, signals)) = listening.zip(signals) {
        listening.linger(console, &run.job, signals, events);
    }
    show_summary(console, &summary, left_out);
    exit
}

fn plan_queries(plan: &JobPlan, queries: &[String]) -> Result<Vec<ViewQuery>, Diagnostic> {
    // Planning a query turns this on again for the views that it reads.
    for view in plan.views.values() {
        view.set_keeps_final_rows(false);
    }
    queries.iter().map(|sql| ViewQuery::plan(&plan.views, plan.settings.zone, sql)).collect()
}

/// Prints what the job's EXPLAIN and other informational statements return.
fn show_explanations(console: &Console, plan: &JobPlan, options: &RunOptions) -> Exit {
    for text in &plan.texts {
        let exit = console.rows(&format!("{}\n", printable(text.trim_end())));
        if exit != Exit::Success {
            return exit;
        }
    }

    for analysis in &plan.analyses {
        let exit = match analysis.measure(options.clone()) {
            Ok(text) => console.rows(&format!("{}\n", printable(text.trim_end()))),
            Err(error) => {
                console.refuse_alone(error);
                Exit::Failed
            }
        };
        if exit != Exit::Success {
            return exit;
        }
    }

    Exit::Success
}

/// Plans the job, for its checkpoint if it keeps any.
fn plan_job(job: &Starting<'_>, arguments: &RunArgs, demand: &Demand) -> Result<(JobPlan, Option<Restore>), Diagnostics> {
    let Starting { console, file, given, .. } = job;
    let planner = planning::planner(file, given, demand.cores);
    let fresh = planning::plan_to_run(file, given, demand, arguments.changes);
    let location = checkpoint_location(arguments.checkpoint_dir.as_deref(), fresh.as_ref().ok(), &planner, &file.sql);
    let Some(location) = location.filter(|_| !fresh.as_ref().is_ok_and(|plan| plan.graph.nodes.is_empty())) else {
        let plan = fresh?;
        arguments.restore.check_unused()?;
        tiderace_runner::check_needs_no_restore(&plan)?;
        return Ok((plan, None));
    };

    let working = WorkingDirectory::open(&location, 1, &|text| console.info(text))?;
    workers::copies::recover(working.path(), arguments)?;

    // Bare queries print their changes: rows that were collected before a crash would be missing in a table.
    let (restore, plan) = job.plan(&planner, working)?;
    workers::check_one_process(&restore)?;
    workers::copies::remove_unwanted(restore.directory(), 1)?;

    if fresh
        .is_ok_and(|fresh| fresh.edition() != plan.edition() && plan.keeps_state() && fresh.fingerprint() != plan.fingerprint())
    {
        console
            .info("the checkpoint is from an earlier release, so the job keeps that release's numeric types; new jobs use the current ones");
    }

    Ok((plan, Some(restore)))
}

/// Tells from which checkpoint a job resumes.
pub(crate) fn resume_note(found: &StoredCheckpoint, prepared: &Prepared, has_queries: bool) -> String {
    if found.is_finished() && !prepared.reopens_finished {
        let location = location_of(found.directory());
        let directory = location.display();
        let what = if has_queries { "querying its views without reading input" } else { "nothing to do" };
        format!(
            "the job has already finished, according to the checkpoint in {directory}: {what} (remove the directory to run it again)"
        )
    } else {
        let age = Duration::from_micros(u64::try_from(now_us().saturating_sub(found.time_us())).unwrap_or(0));
        format!("resuming from checkpoint {} ({} s old)", found.version(), age.as_secs())
    }
}

/// Warns of a replication slot that outlasts the job's process.
pub(crate) fn slot_note(slot: &Slot, given: &Given) -> String {
    let name = given.secrets.redact(&slot.name);
    format!("{name} is kept, and retains WAL until the job resumes; if it never will, run tiderace drop-slots")
}

pub(crate) fn show_summary(console: &Console, summary: &Summary, left_out: Option<LeftOut>) {
    let format = console.style.format;
    let warning = left_out.map(|left_out| left_out.render(format)).unwrap_or_default();
    // People look at the last lines, machines parse the last one.
    console.note(&match format {
        LogFormat::Text => summary.render(format) + &warning,
        LogFormat::Json => warning + &summary.render(format),
    });
}

pub(crate) fn show_results(console: &Console, plan: &JobPlan, queries: &[ViewQuery]) -> Exit {
    let render = |table: ResultTable| table.render(console.is_stdout_terminal);
    let mut tables: Vec<_> = plan.results.iter().map(|result| ResultTable::of_sink(result).and_then(render)).collect();
    tables.extend(queries.iter().map(|query| ResultTable::of_query(query).and_then(render)));

    for table in tables {
        let exit = match table {
            Ok(text) => console.rows(&text),
            Err(error) => {
                console.refuse_alone(error);
                Exit::Failed
            }
        };
        if exit != Exit::Success {
            return exit;
        }
    }

    Exit::Success
}

/// The options of each of the job's `processes`, without checkpoints.
pub(crate) fn job_options(file: &JobFile, arguments: &RunArgs, plan: &JobPlan, processes: usize, cores: usize) -> RunOptions {
    let mut options = tiderace_runner::job_options(plan, &file.name, cores, file.max_parallelism);
    options.memory_bytes = memory_bytes(arguments, plan, file, processes);
    options.pin = !arguments.pinning.no_pin;
    options.state_directory = arguments.state_dir.clone().or(options.state_directory);
    options
}

/// Tells programs what checkpoints have cost.
fn log_checkpoints(console: &Console, stats: Option<CheckpointStats>) {
    let Some(stats) = stats.filter(|_| console.style.format == LogFormat::Json) else { return };
    let record = serde_json::json!({
        "level": "info",
        "event": "checkpoints",
        "completed": stats.completed,
        "last_bytes": stats.last_bytes,
        "longest_pause_us": stats.longest_pause.as_micros() as u64,
    });
    console.note(&format!("{record}\n"));
}

/// Precedence: the command line, then SET and `config`, then the manifest's resources, then half of the available memory,
/// divided among the job's `processes`.
fn memory_bytes(arguments: &RunArgs, plan: &JobPlan, file: &JobFile, processes: usize) -> usize {
    let to_usize = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let asked = arguments.memory.as_ref().map(|m| to_usize(m.bytes()));
    asked
        .or(plan.settings.memory_bytes)
        .or_else(|| file.memory.as_ref().map(|m| to_usize(m.bytes())))
        .or_else(|| machine::memory_available_bytes().map(|bytes| to_usize(bytes / 2) / processes))
        .unwrap_or(RunOptions::default().memory_bytes)
}

/// How much each source has to read, if it knows.
pub(crate) struct Totals(Vec<SourceTotal>);

struct SourceTotal {
    name: String,
    rows: Option<u64>,
    bytes: Option<u64>,
}

impl Totals {
    pub fn of(graph: &Graph) -> Self {
        let sources = graph.nodes.iter().filter_map(|node| match &node.role {
            Role::Source(spec) => {
                let source = spec.source.capabilities();
                let rows = source.known_input.and_then(KnownInput::rows_hint);
                // This may list files, so skip it if the total isn't needed or more files will come.
                let bytes = source.known_input.filter(|_| rows.is_none() && source.is_bounded).and_then(KnownInput::bytes_hint);
                Some(SourceTotal { name: node.name.clone(), rows, bytes })
            }
            Role::Operator(_) | Role::Union | Role::Sink(_) => None,
        });
        Self(sources.collect())
    }

    pub fn observe(&self, now: &JobProgress, connectors: &[ConnectorReport]) -> Observation {
        let totals = HashMap::<_, _>::from_iter(self.0.iter().map(|total| (total.name.as_str(), total)));
        let total = |name: &str| totals.get(name).copied();
        let of_sources = connectors.iter().filter(|(kind, ..)| *kind == NodeKind::Source);
        let behind = HashMap::<_, _>::from_iter(of_sources.filter_map(|(_, name, status)| Some((name, status.behind?))));
        let sources = now.sources().map(|node| SourceObservation {
            name: node.name.clone(),
            rows: node.rows_in,
            rows_total: total(&node.name).and_then(|total| total.rows),
            bytes: node.bytes_read,
            bytes_total: total(&node.name).and_then(|total| total.bytes),
            watermark_us: Some(node.watermark.0).filter(|us| *us != i64::MIN && *us != i64::MAX),
            lag_rows: behind.get(&node.name).copied(),
        });

        Observation {
            elapsed: now.elapsed,
            sources: sources.collect(),
            sinks: now.sinks().map(|node| SinkObservation { name: node.name.clone(), rows: node.rows_out }).collect(),
            state_bytes: now.cores.iter().map(|core| core.state_bytes).sum(),
        }
    }
}

pub(crate) fn summary(file: &JobFile, cores: usize, end: &JobProgress, ending: Ending) -> Summary {
    let rejected = end.nodes.iter().flat_map(|node| node.rejected.iter().map(|(code, n)| (node.name.clone(), *code, *n)));
    Summary {
        job: file.name.clone(),
        elapsed: end.elapsed,
        cores,
        rows_in: end.sources().map(|node| (node.name.clone(), node.rows_in)).collect(),
        rows_out: end.sinks().map(|node| (node.name.clone(), node.rows_out)).collect(),
        late: end.nodes.iter().filter(|node| node.late_rows > 0).map(|node| (node.name.clone(), node.late_rows)).collect(),
        rejected: rejected.collect(),
        memory_peak_bytes: machine::memory_peak_bytes(),
        ending,
    }
}

/// Shows progress in the form that suits the console.
pub(crate) struct Screen {
    live: Option<Live>,
    meter: Meter,
    interval: Option<Duration>,
    shown: Instant,
    is_json: bool,
    /// The job's bottleneck, appended to the sinks' line.
    limit: String,
}

impl Screen {
    pub fn new(console: &Console, graph: &Graph, first: &Observation) -> Self {
        let is_json = console.style.format == LogFormat::Json;
        // Rows on the same terminal would garble the lines that are redrawn.
        let prints = console.is_stdout_terminal
            && graph.nodes.iter().any(|node| matches!(&node.role, Role::Sink(spec) if spec.sink.capabilities().writes_stdout));
        let live = (console.style.is_terminal && !is_json && !prints).then(|| Live::new(&first.sources));
        let interval = if is_json { Some(JSON_INTERVAL) } else { (!console.style.is_terminal).then_some(LOG_INTERVAL) };
        Self { live, meter: Meter::default(), interval, shown: Instant::now(), is_json, limit: String::new() }
    }

    pub fn set_bottleneck(&mut self, now: &Sample, before: &Sample) {
        self.limit = format!("  {}", now.status(before));
    }

    pub fn show(&mut self, console: &Console, now: &Observation, job: &JobProgress) {
        let rows_late = job.nodes.iter().map(|node| node.late_rows).sum();
        let late = if rows_late > 0 { format!("  {}", progress::counted(rows_late, "late row")) } else { String::new() };
        let remark = late + &self.limit;
        if let Some(live) = &self.live {
            live.show_with(now, &self.meter.rates(now), now_us(), &remark);
        } else if self.interval.is_some_and(|interval| self.shown.elapsed() >= interval) {
            self.shown = Instant::now();
            let rates = self.meter.rates(now);
            if self.is_json {
                console.note(&format!("{}\n", progress::json_line_with(now, &rates, rows_late)));
            } else {
                for (source, rate) in now.sources.iter().zip(&rates.sources) {
                    console.note(&format!("{}  {}\n", source.name, progress::source_line(source, *rate, now_us())));
                }
                console.note(&format!("out  {}{}\n", progress::sinks_line(now, rates.out), remark));
            }
        }
    }

    /// Prints whole lines that are already in the console's format.
    pub fn print(&self, console: &Console, lines: &str) {
        match &self.live {
            Some(live) => live.print(lines),
            None => console.note(lines),
        }
    }

    pub fn say(&self, console: &Console, text: &str) {
        match &self.live {
            Some(live) => live.print(&format!("{text}\n")),
            None => console.info(text),
        }
    }
}

/// Wall clock, for the lag that people see.
fn now_us() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).ok().and_then(|t| i64::try_from(t.as_micros()).ok()).unwrap_or(0)
}

/// Delivers the number of each SIGINT or SIGTERM. `None` if the handlers can't be installed; signals then terminate the process
/// by default.
pub(crate) fn listen() -> Option<Receiver<u8>> {
    use tokio::signal::unix::{SignalKind, signal};

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let (mut interrupt, mut terminate) = {
        let _inside = runtime.enter();
        (signal(SignalKind::interrupt()).ok()?, signal(SignalKind::terminate()).ok()?)
    };

    let (sender, receiver) = channel();
    let wait = move || {
        runtime.block_on(async move {
            loop {
                let kind = tokio::select! {
                    _ = interrupt.recv() => SignalKind::interrupt(),
                    _ = terminate.recv() => SignalKind::terminate(),
                };
                // Signal numbers are below 65.
                if sender.send(u8::try_from(kind.as_raw_value()).unwrap_or(0)).is_err() {
                    return;
                }
            }
        });
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(wait).ok()?;
    Some(receiver)
}

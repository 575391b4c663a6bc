//! What `tiderace run` needs with one process and with several: its options, progress, results and summary.

pub(crate) mod restart;

use std::collections::HashMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tiderace_engine::connect::{KnownInput, Slot};
use tiderace_engine::plan::{JobPlan, ViewQuery};
use tiderace_engine::runtime::graph::{Graph, Role};
use tiderace_engine::runtime::remote::location_of;
use tiderace_engine::runtime::restore::{Prepared, StoredCheckpoint};
use tiderace_engine::runtime::{JobProgress, NodeKind, RunOptions};
use tiderace_node::job::connector_status::ConnectorReport;
use tiderace_node::job::machine;
use tiderace_node::job::planning::Given;
use tiderace_node::job_file::JobFile;

use crate::args::{LogFormat, RunArgs};
use crate::exit::Exit;
use crate::output::console::Console;
use crate::output::dropped_rows::LeftOut;
use crate::output::progress::{self, Live, Meter, Observation, SinkObservation, SourceObservation};
use crate::output::result_table::ResultTable;
use crate::output::summary::{Ending, Summary};
use crate::top::Sample;

/// How often `--log json` gets a line.
const JSON_INTERVAL: Duration = Duration::from_secs(1);
/// How often a log that is not a terminal gets a line.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) const STOP_REQUESTED: &str = "stopping: requested by `tiderace savepoint`";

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

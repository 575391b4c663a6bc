//! `tiderace inspect state`: the size of each operator's state in a checkpoint, and its rows.

use std::path::PathBuf;

use clap::Args;
use serde_json::{Value, json};
use tiderace_crds::MemorySize;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Result};
use tiderace_engine::plan::{ExplainFormat, JobPlan};
use tiderace_engine::runtime::RunOptions;
use tiderace_engine::runtime::graph::Role;
use tiderace_engine::runtime::restore::{Scratch, StoredCheckpoint, StoredNode};
use tiderace_node::job::machine;
use tiderace_node::job::planning::{self, Given};
use tiderace_node::job_file::JobFile;

use super::stored_rows::StoredRows;
use crate::args::{self, JobArgs, RowsShown};
use crate::diff::shape_json;
use crate::exit::Exit;
use crate::job::given;
use crate::job::restore::previous_job;
use crate::job::stored::open_stored;
use crate::output::console::Console;
use crate::output::progress::{bytes, counted, grouped, timestamp};
use crate::output::text_table::{TextTable, shown};

pub(crate) const HELP: &str = "\
Examples:
  tiderace inspect state checkpoints                                  the size of each operator's state
  tiderace inspect state checkpoints --operator 'GroupAggregate#2'    its first 100 rows
  tiderace inspect state checkpoints --operator 'Join#4' --key 42     the rows of one key
  tiderace inspect state checkpoints --operator orders                the position of a source
  tiderace inspect state savepoint --json | jq .operators

It reads the latest checkpoint, and changes nothing. The job may be running.";

/// How often the state is read again because a running job has replaced its checkpoint meanwhile.
const ATTEMPTS_MAX: usize = 20;
/// The width of a source's position in the overview.
const POSITION_CHARS_MAX: usize = 100;

/// Arguments of `inspect state`.
#[derive(Args, Clone, Debug)]
pub(crate) struct StateArgs {
    /// The job's checkpoint directory, or a savepoint
    pub directory: PathBuf,

    /// Print the rows of this operator, or the position of this source, given by its name or id
    #[arg(long, value_name = "OPERATOR")]
    pub operator: Option<String>,

    /// Print only the rows whose first column has this value; repeat it for the next columns
    #[arg(long, value_name = "VALUE", requires = "operator", allow_hyphen_values = true)]
    pub key: Vec<String>,

    /// Maximum number of rows to print, or 'all'
    #[arg(long, value_name = "N", default_value = "100", value_parser = args::rows_shown)]
    pub rows: RowsShown,

    /// Print JSON
    #[arg(long)]
    pub json: bool,

    /// The job that wrote the checkpoint, if that does not hold its SQL, as with Tiderace 0.1.0
    #[arg(long, value_name = "JOB")]
    pub previous: Option<PathBuf>,

    /// Set the value of ${NAME} in the SQL of --previous (may be repeated)
    #[arg(short = 'D', long = "define", value_name = "NAME=VALUE", value_parser = args::variable, requires = "previous")]
    pub variables: Vec<(String, String)>,

    /// Set a configuration key for the job of --previous (may be repeated)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = args::setting, requires = "previous")]
    pub settings: Vec<(String, String)>,

    /// Directory with one file for each SECRET 'name' in the SQL
    #[arg(long, value_name = "DIR")]
    pub secrets: Option<PathBuf>,

    /// Memory limit; larger state is read through $TMPDIR [default: half of the available memory]
    #[arg(long, value_name = "SIZE", value_parser = args::memory)]
    pub memory: Option<MemorySize>,
}

/// Runs the command.
pub(crate) fn run(console: &Console, arguments: &StateArgs) -> Exit {
    let job = JobArgs {
        job: arguments.previous.clone().unwrap_or_default(),
        variables: arguments.variables.clone(),
        settings: arguments.settings.clone(),
        secrets: arguments.secrets.clone(),
        cores: None,
    };

    let file = match arguments.previous.as_ref().map(|_| console.read(&job)).transpose() {
        Ok(file) => file.unwrap_or_else(|| JobFile::of_sql("", "", 1)),
        Err(exit) => return exit,
    };
    let given = match given::to_plan(&job, &file) {
        Ok(given) => given,
        Err(error) => return console.refuse_alone(error),
    };
    match read_newest(console, arguments, &file, &given) {
        Ok(text) => console.rows(&text),
        Err(errors) => {
            // Spans are those of the stored SQL, which isn't shown.
            let plain = errors.0.into_iter().map(|error| given.secrets.redact_diagnostic(Diagnostic { span: None, ..error }));
            console.refuse_all(&Diagnostics(plain.collect()))
        }
    }
}

/// Reads the newest checkpoint. A running job removes its files once it has newer ones, so a failure counts only if it has none.
fn read_newest(console: &Console, arguments: &StateArgs, file: &JobFile, given: &Given) -> Result<String, Diagnostics> {
    for _ in 0..ATTEMPTS_MAX {
        let (copy, stored) = open_stored(console, &arguments.directory)?;
        let previous = arguments.previous.as_deref().map(|path| previous_job(path, given, stored.shape().cores)).transpose()?;
        let (plan, ids) = planning::planner(file, given, stored.shape().cores).plan_stored(&stored, previous.as_ref())?;
        let mut survey = Survey::new(&plan, ids, arguments)?;
        let is_replaced = || !matches!(StoredCheckpoint::open(copy.path()), Ok(Some(now)) if now.version() == stored.version());
        match survey.read(&stored, arguments.memory.as_ref()) {
            Ok(()) if arguments.json => return Ok(format!("{:#}\n", survey.json(&stored)?)),
            Ok(()) => return Ok(survey.text(&stored, console.is_stdout_terminal)?),
            Err(_) if is_replaced() => {}
            Err(error) => return Err(error.into()),
        }
    }

    let message = format!(
        "the job has replaced its checkpoint in {} while it was read, {ATTEMPTS_MAX} times in a row",
        arguments.directory.display()
    );
    Err(Diagnostic::new(Code::FileUnreadable, message).hint("take a savepoint with tiderace savepoint, and inspect that").into())
}

/// The state of one node, over all cores.
#[derive(Default)]
struct NodeTotals {
    id: Option<String>,
    records: u64,
    bytes: u64,
    /// The least of its cores.
    watermark_us: Option<i64>,
    /// The entries of a source's position, each with its core.
    position: Vec<(usize, Value)>,
}

/// What is collected from a checkpoint.
struct Survey<'p> {
    plan: &'p JobPlan,
    nodes: Vec<NodeTotals>,
    /// The node of `--operator`, and its rows.
    chosen: Option<(usize, StoredRows)>,
    rows_max: usize,
}

impl<'p> Survey<'p> {
    fn new(plan: &'p JobPlan, ids: Vec<Option<String>>, arguments: &StateArgs) -> Result<Self> {
        let nodes = ids.into_iter().map(|id| NodeTotals { id, ..NodeTotals::default() }).collect();
        let rows_max = if let RowsShown::First(count) = arguments.rows { count } else { usize::MAX };
        let mut survey = Self { plan, nodes, chosen: None, rows_max };
        if let Some(name) = &arguments.operator {
            let node = survey.find(name)?;
            if survey.is_source(node) && !arguments.key.is_empty() {
                let error = Diagnostic::new(Code::InvalidConfig, format!("`{name}` is a source, which stores no rows"));
                return Err(error.hint("remove --key to see its position"));
            }
            let explained = serde_json::from_str(&plan.explain(ExplainFormat::Json)).map_err(Diagnostic::internal)?;
            let rows = StoredRows::new(&plan.graph, &explained, node, arguments.key.clone(), rows_max, plan.settings.zone);
            survey.chosen = Some((node, rows));
        }

        Ok(survey)
    }

    fn name(&self, node: usize) -> &str {
        &self.plan.graph.nodes[node].name
    }

    fn is_source(&self, node: usize) -> bool {
        matches!(self.plan.graph.nodes[node].role, Role::Source(_))
    }

    /// The sources, and the operators that have state.
    fn listed(&self) -> impl Iterator<Item = (usize, &NodeTotals)> {
        let is_sink = |node: usize| matches!(self.plan.graph.nodes[node].role, Role::Sink(_));
        self.nodes.iter().enumerate().filter(move |(at, node)| !is_sink(*at) && (node.id.is_some() || node.records > 0))
    }

    fn find(&self, name: &str) -> Result<usize> {
        let by_id = self.listed().find(|(_, node)| node.id.as_deref() == Some(name));
        let found = by_id.or_else(|| self.listed().find(|(at, _)| self.name(*at).eq_ignore_ascii_case(name)));
        found.map(|(at, _)| at).ok_or_else(|| {
            let names: Vec<&str> = self.listed().map(|(at, _)| self.name(at)).collect();
            Diagnostic::new(Code::InvalidConfig, format!("the job has no source or stateful operator `{name}`"))
                .hint(format!("available: {}", names.join(", ")))
        })
    }

    fn read(&mut self, stored: &StoredCheckpoint, memory: Option<&MemorySize>) -> Result<()> {
        let memory_bytes = memory.map(MemorySize::bytes).or_else(|| machine::memory_available_bytes().map(|bytes| bytes / 2));
        let memory_bytes = memory_bytes.unwrap_or(RunOptions::default().memory_bytes as u64);
        let size = |file: &PathBuf| std::fs::metadata(stored.directory().join(file)).map_or(0, |found| found.len());

        // Tables take more room in memory than in files, and one core may have most of the state.
        let spills = stored.files()?.iter().map(size).sum::<u64>().saturating_mul(4) > memory_bytes;
        let folder = spills.then(tempfile::tempdir).transpose().map_err(|error| {
            Diagnostic::new(Code::FileUnreadable, format!("cannot create a temporary directory for the state: {error}"))
                .hint("set TMPDIR to a writable directory, or raise --memory")
        })?;
        let directory = folder.as_ref().map(|folder| folder.path().to_owned());
        let scratch = Scratch::new(usize::try_from(memory_bytes).unwrap_or(usize::MAX), directory);
        let plan = self.plan;
        stored.visit(&plan.graph, &scratch, &mut |node| self.add(node))
    }

    fn add(&mut self, found: StoredNode<'_>) -> Result<()> {
        let totals = &mut self.nodes[found.node];
        totals.records += found.records;
        totals.bytes += found.bytes;
        totals.watermark_us = totals.watermark_us.into_iter().chain(found.watermark_us).min();
        totals.position.extend(found.position.values().map(|entry| (found.core, entry.clone())));
        if let Some((_, rows)) = self.chosen.as_mut().filter(|(node, _)| *node == found.node)
            && let Some((operator, shard)) = found.operator
            && !operator.stored_rows(shard, &mut |part, batch| rows.add(part, &batch))?
        {
            let message = format!("cannot show the state of `{}` as rows", self.name(found.node));
            return Err(Diagnostic::new(Code::Unsupported, message).hint("without --operator, the command shows its size"));
        }

        Ok(())
    }

    fn text(&self, stored: &StoredCheckpoint, is_terminal: bool) -> Result<String> {
        let ending = if stored.is_finished() { "; the job has finished" } else { "" };
        let title =
            format!("checkpoint {} of {} UTC, on {}{ending}\n\n", stored.version(), timestamp(stored.time_us()), stored.shape());

        Ok(match &self.chosen {
            None => title + &self.overview(),
            Some((node, _)) if self.is_source(*node) => {
                let mut table = TextTable::new(["core", "position"]).numeric([0]);
                let entries = &self.nodes[*node].position;
                for (core, entry) in entries.iter().take(self.rows_max) {
                    table.row([core.to_string(), flattened(entry)]);
                }
                format!("{title}{}({} of {})\n", table.plain(), table.len(), counted(entries.len() as u64, "row"))
            }
            Some((_, rows)) => title + &rows.text(is_terminal)?,
        })
    }

    fn overview(&self) -> String {
        let mut operators = TextTable::new(["operator", "id", "records", "size", "watermark"]).numeric([2, 3]);
        let mut sources = TextTable::new(["source", "id", "watermark", "position"]);
        for (at, node) in self.listed() {
            let name = self.name(at).to_owned();
            let id = node.id.clone().unwrap_or_default();
            let watermark = node.watermark_us.filter(|us| *us != i64::MIN).map_or_else(|| "none".to_owned(), timestamp);
            if self.is_source(at) {
                sources.row([name, id, watermark, in_short(&node.position)]);
            } else {
                operators.row([name, id, grouped(node.records), bytes(node.bytes), watermark]);
            }
        }

        let operators = if operators.is_empty() { "No operator has state.\n".to_owned() } else { operators.plain() };
        format!("{operators}\n{}", sources.plain())
    }

    fn json(&self, stored: &StoredCheckpoint) -> Result<Value> {
        let describe = |(at, node): (usize, &NodeTotals)| {
            let watermark_us = node.watermark_us.filter(|us| *us != i64::MIN);
            let mut object = json!({"name": self.name(at), "id": node.id, "watermark_us": watermark_us});
            if self.is_source(at) {
                object["position"] = node.position.iter().map(|(core, entry)| json!({"core": core, "entry": entry})).collect();
            } else {
                object["records"] = node.records.into();
                object["bytes"] = node.bytes.into();
            }
            object
        };

        let all = |are_sources: bool| -> Vec<Value> {
            let is_chosen = |at: usize| self.chosen.as_ref().is_none_or(|(node, _)| *node == at);
            self.listed().filter(|(at, _)| self.is_source(*at) == are_sources && is_chosen(*at)).map(&describe).collect()
        };
        let mut object = json!({
            "checkpoint": stored.version(),
            "time_us": stored.time_us(),
            "finished": stored.is_finished(),
            "shape": shape_json(stored.shape()),
            "operators": all(false),
            "sources": all(true),
        });

        if let Some((_, rows)) = &self.chosen {
            object["parts"] = rows.json()?;
        }

        Ok(object)
    }
}

/// The first entries of a position. What they mean is up to the connector.
fn in_short(position: &[(usize, Value)]) -> String {
    let entries: Vec<String> = position.iter().take(POSITION_CHARS_MAX).map(|(_, entry)| flattened(entry)).collect();
    let text = shown(&entries.join("; "), POSITION_CHARS_MAX);
    match position.len() {
        0 => "none".to_owned(),
        1 => text,
        count => format!("{count} entries: {text}"),
    }
}

/// `offset=12 partition=0`.
fn flattened(entry: &Value) -> String {
    let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match entry {
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| format!("{name}={}", plain(value))).collect::<Vec<_>>().join(" ")
        }
        other => plain(other),
    }
}

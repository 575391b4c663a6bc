//! `tiderace diff` of two files that don't have one job each. Jobs are paired by namespace and name.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tiderace_crds::JobName;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_node::job_file::{JobFile, Jobs};

use super::{Comparison, DiffArgs, DiffFormat};
use crate::exit::Exit;
use crate::job::{check, given};
use crate::output::console::Console;
use crate::output::layout::printable;
use crate::output::progress::counted;
use crate::output::text_table::TextTable;

/// What the new file does to a job.
enum Change {
    Unchanged,
    Edited(Box<Comparison>),
    /// Also a job that had errors, and so has never run as the old file has it.
    Added,
    Removed,
    /// Its errors have been printed.
    Invalid,
}

impl Change {
    fn name(&self) -> &'static str {
        match self {
            Self::Unchanged => "unchanged",
            Self::Edited(_) => "edited",
            Self::Added => "added",
            Self::Removed => "removed",
            Self::Invalid => "invalid",
        }
    }

    fn is_refused(&self) -> bool {
        match self {
            Self::Edited(comparison) => comparison.refusal.is_some(),
            Self::Invalid => true,
            Self::Unchanged | Self::Added | Self::Removed => false,
        }
    }

    fn result(&self) -> &'static str {
        match self {
            Self::Edited(comparison) if comparison.flag().is_some() => "drops state",
            Self::Removed => "would be deleted",
            _ if self.is_refused() => "would not start",
            _ => "would start",
        }
    }
}

pub(super) fn run(console: &Console, arguments: &DiffArgs, old: &Jobs<'_>, new: &Jobs<'_>) -> Exit {
    if arguments.consent.previous.is_some() || arguments.workers.is_some() {
        let message = "--previous and --workers apply to one job, but these files are compared job by job";
        return console.refuse_alone(Diagnostic::new(Code::InvalidConfig, message).hint("remove the flag"));
    }

    if arguments.rows || arguments.format == DiffFormat::Markdown {
        let message = "--rows and --format markdown apply to one job, but these files are compared job by job";
        return console.refuse_alone(Diagnostic::new(Code::InvalidConfig, message).hint("compare files with one job each"));
    }

    let mut unpaired: BTreeMap<&JobName, usize> = old.names.iter().zip(0..).collect();
    let mut report = Report::default();
    for (index, name) in new.names.iter().enumerate() {
        let before = unpaired.remove(name).and_then(|index| old.job(index).ok());
        let file = check::for_cluster(new, index).map_err(|unusable| console.refuse_file(&unusable));
        let change = file.and_then(|file| compare(console, arguments, before, file)).unwrap_or(Change::Invalid);

        if let (Change::Edited(comparison), DiffFormat::Text) = (&change, arguments.format) {
            console.rows(&format!("{}\n", printable(&name.to_string())));
            comparison.print(console, arguments.consent.allow_dropped_state.is_some());
            console.rows("\n");
        }
        report.add(name, &change);
    }

    for name in unpaired.into_keys() {
        report.add(name, &Change::Removed);
    }

    let text = match arguments.format {
        DiffFormat::Text | DiffFormat::Markdown => report.text(),
        DiffFormat::Json => format!("{:#}\n", json!({"starts": report.refused == 0, "jobs": report.jobs})),
    };
    match console.rows(&text) {
        Exit::Success if report.refused > 0 => Exit::UserError,
        exit => exit,
    }
}

fn compare(console: &Console, arguments: &DiffArgs, old: Option<JobFile>, new: JobFile) -> Result<Change, Exit> {
    if old.as_ref().is_some_and(|old| is_same_job(old, &new)) {
        return Ok(Change::Unchanged);
    }

    let mut arguments = arguments.clone();
    let cores = given::cores_in_cluster(&arguments.new, &new);
    arguments.new.cores = u16::try_from(cores).ok();

    match old.filter(|old| check::reply(&arguments.new, old, Ok(None)).valid) {
        Some(old) => Ok(Change::Edited(Box::new(Comparison::of(console, &arguments, new, Some(old))?))),
        None => check::summary(console, &arguments.new, &new, cores).map(|_| Change::Added),
    }
}

/// Whether all that decides on a job's state is the same.
fn is_same_job(old: &JobFile, new: &JobFile) -> bool {
    let size = |file: &JobFile| (file.cores, file.replicas, file.max_parallelism, file.allows_checkpoints);
    old.sql == new.sql && old.config == new.config && old.secret_names == new.secret_names && size(old) == size(new)
}

#[derive(Default)]
struct Report {
    jobs: Vec<Value>,
    /// Of the jobs that change.
    rows: Vec<[String; 3]>,
    refused: u64,
}

impl Report {
    fn add(&mut self, name: &JobName, change: &Change) {
        let mut job = match change {
            Change::Edited(comparison) => comparison.json(),
            _ => json!({"starts": !change.is_refused()}),
        };
        job["namespace"] = json!(name.namespace);
        job["name"] = json!(name.name);
        job["change"] = json!(change.name());
        self.jobs.push(job);

        self.refused += u64::from(change.is_refused());
        if !matches!(change, Change::Unchanged) {
            self.rows.push([name.to_string(), change.name().to_owned(), change.result().to_owned()]);
        }
    }

    fn text(&self) -> String {
        let jobs = counted(self.jobs.len() as u64, "job");
        if self.rows.is_empty() {
            return format!("{jobs}, all with the same statements, settings and size.\n");
        }

        let mut table = TextTable::new(["job", "change", "result"]);
        for row in &self.rows {
            table.row(row.clone());
        }
        format!("{}\n{jobs}: {} changed, {} refused.\n", table.plain(), self.rows.len(), self.refused)
    }
}

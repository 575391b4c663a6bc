//! `tiderace verify`: compares a job's keyed targets with its result. `docs/design/databases.md` has the reasons.
//!
//! ```text
//! job ─▶ tables ─┬─ expected: recomputed, listed or replayed ───┬─▶ digest ─▶ sorter ─▶ compare ─▶ rounds ─▶ report
//!                └─ target: read as a source ───────────────────┘      └─▶ key_log ─▶ selection: the keys of the next round
//! ```

mod columns;
mod compare;
mod digest;
mod expected;
mod job;
mod key_log;
mod metrics;
mod report;
mod rounds;
mod selection;
mod tables;
mod target;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use tiderace_crds::MemorySize;
use tiderace_engine::error::{Diagnostic, Diagnostics};

use self::job::VerifiedJob;
use self::metrics::Metrics;
use self::report::{Status, TableReport};
use crate::args::{self, JobArgs};
use crate::exit::{Exit, Outcome};
use crate::job::given;
use crate::output::console::Console;
use crate::output::progress::duration;
use crate::output::report::Located;
use crate::side_job::session::Session;

/// How often repaired tables are verified before the repair counts as failed.
const REPAIR_CHECKS_MAX: usize = 10;

pub(crate) const HELP: &str = "\
Examples:
  tiderace verify mirror.sql                                    all targets with a primary key
  tiderace verify mirror.sql orders --repair                    one target; resynchronize it if it differs
  tiderace verify totals.sql --checkpoint-dir checkpoints       a job that reads Kafka
  tiderace verify job.sql clicks --checkpoint-dir checkpoints   a target whose rows no state has; reads the history again
  tiderace verify mirror.yaml --every 1h --metrics-port 9464

The job may be running. Without --repair, nothing is changed.

Exit codes: 0 no differences, 1 differences or an invalid job, 3 a table could not be compared, 4 no differences, but some keys, \
rows, columns or tables were not compared.";

/// `tiderace verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    job: JobArgs,

    /// Tables that the job writes [default: all that can be compared]
    tables: Vec<String>,

    /// The job's checkpoints, in DIR or s3://bucket/prefix [default: 'checkpoint.directory']
    #[arg(long, value_name = "DIR", value_parser = args::directory(true))]
    checkpoint_dir: Option<PathBuf>,

    /// Memory limit; the rest goes to $TMPDIR [default: 1Gi, or half of the available memory if that is less]
    #[arg(long, value_name = "SIZE", value_parser = args::memory)]
    memory: Option<MemorySize>,

    /// Time for the job to commit before differing keys are checked again [default: 'checkpoint.interval', at least 1 s]
    #[arg(long, value_name = "DURATION", value_parser = args::duration)]
    wait: Option<Duration>,

    /// Maximum number of keys to print for each table
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(..=10_000))]
    keys: u16,

    /// Ask the job to resynchronize the tables that differ, and verify them again
    #[arg(long)]
    repair: bool,

    /// Repeat the verification at this interval, until you press Ctrl-C
    #[arg(long, value_name = "DURATION", value_parser = args::duration)]
    every: Option<Duration>,

    /// With --every: serve Prometheus metrics on this port
    #[arg(long, value_name = "PORT", requires = "every")]
    metrics_port: Option<u16>,

    /// Address for --metrics-port [default: all IPv6 and IPv4 addresses]
    #[arg(long, value_name = "ADDRESS", requires = "metrics_port")]
    listen_address: Option<IpAddr>,
}

pub(crate) fn run(console: &Console, arguments: &VerifyArgs) -> Outcome {
    let file = match console.read(&arguments.job) {
        Ok(file) => file,
        Err(exit) => return exit.into(),
    };
    let started = given::to_run(&arguments.job, &file).and_then(|given| {
        let session = Session::start(console, &file, given, arguments.job.cores, arguments.memory.as_ref())?;
        let metrics = arguments.metrics_port.map(|port| Metrics::serve(arguments.listen_address, port)).transpose()?;
        Ok((session, metrics))
    });
    let (session, metrics) = match started {
        Ok(started) => started,
        Err(error) => return console.refuse_alone(error).into(),
    };

    let mut is_first = true;
    loop {
        let began = Instant::now();
        let job = VerifiedJob::open(&session, arguments);
        let is_refused = job.is_err();
        let reports = job.and_then(|job| verify(&session, &job));
        if let Some(signal) = session.signal() {
            return Exit::Interrupted(signal).into();
        }

        if let Some(metrics) = &metrics {
            metrics.record(reports.as_deref().ok(), began.elapsed());
        }

        let exit = match reports {
            Ok(reports) => exit_of(&reports),
            Err(errors) => {
                let errors =
                    Diagnostics(errors.0.into_iter().map(|error| session.given.secrets.redact_diagnostic(error)).collect());
                let exit = console.refuse(&Located::in_sql(&errors, &file), &errors);
                Outcome::Exit(if is_refused { exit } else { Exit::Failed })
            }
        };

        // A schedule outlasts outages, but doesn't begin with a job that is invalid.
        let is_invalid = std::mem::take(&mut is_first) && is_refused && exit == Exit::UserError.into();
        let Some(every) = arguments.every.filter(|_| !is_invalid) else { return exit };

        let rest = every.saturating_sub(began.elapsed());
        session.say(&format!("the next verification begins in {}", duration(rest)));
        if let (Err(_), Some(signal)) = (session.sleep(rest), session.signal()) {
            return Exit::Interrupted(signal).into();
        }
    }
}

/// Prints and returns the reports. Those of repaired tables are from after the repair.
fn verify(session: &Session<'_>, job: &VerifiedJob<'_>) -> Result<Vec<TableReport>, Diagnostics> {
    let mut reports = rounds::compare(session, job, &Vec::from_iter(0..job.tables.len()))?;
    reports.extend(job.skipped.iter().cloned());
    add_omissions(job, &mut reports)?;
    report::print(session, &reports);

    let mut differing = Vec::from_iter((0..job.tables.len()).filter(|at| reports[*at].status() == Status::Different));
    let is_behind = !differing.is_empty() || reports.iter().any(|report| report.changing > 0);
    if is_behind && job.is_stopped() {
        session.say("the job is not running, so its targets may only be behind");
    }

    if !job.arguments.repair || differing.is_empty() {
        return Ok(reports);
    }

    let refused = |error| session.console.refuse_alone(session.given.secrets.redact_diagnostic(error));
    if request_repair(session, job, &differing).map_err(refused) != Ok(true) {
        return Ok(reports);
    }

    let repaired = differing.clone();
    for _ in 0..REPAIR_CHECKS_MAX {
        session.say(&format!("waiting {} for the job to commit the repair", duration(job.wait)));
        session.sleep(job.wait)?;
        for (at, report) in differing.iter().zip(rounds::compare(session, job, &differing)?) {
            reports[*at] = TableReport { omissions: std::mem::take(&mut reports[*at].omissions), ..report };
        }
        differing.retain(|at| matches!(reports[*at].status(), Status::Different | Status::Failed));
        if differing.is_empty() {
            break;
        }
    }

    session.say(if differing.is_empty() { "repaired" } else { "the repair has not taken effect yet; see the job's log" });
    report::print(session, &Vec::from_iter(repaired.iter().map(|at| reports[*at].clone())));
    Ok(reports)
}

/// Adds what the copied databases have and the job leaves out. A table that isn't copied gets a report, unless others were named.
fn add_omissions(job: &VerifiedJob<'_>, reports: &mut Vec<TableReport>) -> Result<(), Diagnostic> {
    let Some(check) = &job.table_check else { return Ok(()) };
    for (name, omission) in check.omissions()? {
        if let Some(report) = reports.iter_mut().find(|report| report.name == name) {
            report.omissions.push(omission);
        } else if job.arguments.tables.is_empty() {
            reports.push(TableReport { omissions: vec![omission], ..TableReport::new(&name) });
        }
    }

    Ok(())
}

/// Returns whether a running job got the request.
fn request_repair(session: &Session<'_>, job: &VerifiedJob<'_>, differing: &[usize]) -> Result<bool, Diagnostic> {
    let mut names = Vec::from_iter(differing.iter().flat_map(|at| job.tables[*at].resynchronized.iter().cloned()));
    names.sort();
    names.dedup();
    if names.is_empty() {
        session.say("cannot repair it, as only the history has its rows; write a new target, and fill that with --replay");
        return Ok(false);
    }

    let Some(directory) = job.local_checkpoints() else {
        session.say("cannot repair from here, as the job has no local checkpoint directory; in a cluster, run:");
        session.say(&format!("kubectl tiderace resync {} {}", session.file.name, names.join(" ")));
        return Ok(false);
    };

    crate::resync::request(session.console, directory, &names)?;
    Ok(!job.is_stopped())
}

fn exit_of(reports: &[TableReport]) -> Outcome {
    let has = |status: Status| reports.iter().any(|report| report.status() == status);
    if has(Status::Different) {
        Exit::UserError.into()
    } else if has(Status::Failed) {
        Exit::Failed.into()
    } else if has(Status::Inconclusive) {
        Outcome::Inconclusive
    } else {
        Exit::Success.into()
    }
}

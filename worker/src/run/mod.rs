//! `tiderace run`: starts a planned job, shows its progress, stops it on a signal, reports how it ended.

mod listening;
mod startup;
mod watch;

use std::sync::Arc;

use tiderace_engine::error::{Diagnostic, Diagnostics};
use tiderace_engine::plan::{JobPlan, ViewQuery};
use tiderace_engine::runtime::remote::WorkingDirectory;
use tiderace_engine::runtime::restore::discard;
use tiderace_engine::runtime::{CheckpointStats, RunOptions};
use tiderace_node::job::machine;
use tiderace_node::job::plan_check;
use tiderace_node::job::planning::{self, Demand};
use tiderace_node::job::slots::Slots;
use tiderace_node::local;
use tiderace_runner::{Restore, RunEnd, Runner, StopSignal, checkpoint_location, checkpoint_options};

use self::listening::Listening;
use self::watch::{Terminal, Watch};
use crate::args::{LogFormat, RunArgs};
use crate::exit::Exit;
use crate::foreground::restart::Restarts;
use crate::foreground::{Totals, job_options, resume_note, show_results, show_summary, slot_note, summary};
use crate::job::given;
use crate::job::restore::Starting;
use crate::listen::Listen;
use crate::output::console::Console;
use crate::output::dropped_rows::LeftOut;
use crate::output::events::Events;
use crate::output::layout::printable;
use crate::output::report::Located;
use crate::output::summary::Ending;
use crate::workers;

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

    let given = match given::to_run(&arguments.job, &file) {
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

    let aborted_by = watch.aborted_by();
    let (ending, failure) = match end {
        RunEnd::Finished => (Ending::Finished, None),
        RunEnd::Failed(error) => (Ending::Failed, Some(run.with_refused_record(error))),
        _ => (if aborted_by.is_some() { Ending::Aborted } else { Ending::Stopped }, None),
    };
    let unasked_failure = failure.as_ref().filter(|_| !stop.is_requested());
    if let Some(why) = &unasked_failure.and_then(|failure| restarts.after_failure(&plan, failure)) {
        console.info(why);
    }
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
        if let (None, Some(error)) = (unasked_failure, &failure) {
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
    local::recover(working.path(), arguments.restore.restore_from.is_some())?;

    // Bare queries print their changes: rows that were collected before a crash would be missing in a table.
    let (restore, plan) = job.plan(&planner, working)?;
    local::check_one_process(&restore)?;
    local::remove_unwanted(restore.directory(), 1)?;

    if fresh
        .is_ok_and(|fresh| fresh.edition() != plan.edition() && plan.keeps_state() && fresh.fingerprint() != plan.fingerprint())
    {
        console
            .info("the checkpoint is from an earlier release, so the job keeps that release's numeric types; new jobs use the current ones");
    }

    Ok((plan, Some(restore)))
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

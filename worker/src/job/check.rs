//! `tiderace check`: plans one job, or all jobs of a file.

use serde_json::json;
use tiderace_crds::admin::v1::PlanCheckReply;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::graph::Role;
use tiderace_node::job::plan_check::{self, check_file, problem, problems_of, refused};
use tiderace_node::job::planning::Given;
use tiderace_node::job::state_diff::Previous;
use tiderace_node::job::{checkpoints, planning};
use tiderace_node::job_file::{JobFile, JobText, Jobs, Unusable};
use tiderace_node::termination;

use super::given;
use crate::args::{CheckCommand, CheckFormat, JobArgs};
use crate::exit::Exit;
use crate::output::console::Console;
use crate::output::layout::printable;
use crate::output::progress::counted;
use crate::output::report::Located;

/// Runs the command.
pub(crate) fn run(console: &Console, arguments: &CheckCommand) -> Exit {
    if arguments.connect && arguments.check.format == CheckFormat::Json {
        let message = "--connect reports as text only";
        return console.refuse_alone(Diagnostic::new(Code::InvalidConfig, message).hint("remove --format json"));
    }

    let job = &arguments.check.job;
    let text = JobText::read(&job.job);
    if let Ok(text) = &text
        && let Ok(Some(jobs)) = text.jobs()
        && jobs.names.len() > 1
    {
        return match arguments.check.format {
            _ if arguments.check.termination_log.is_some() => {
                let message = "--termination-log holds the result of one job, but the file has several";
                console.refuse_alone(Diagnostic::new(Code::InvalidConfig, message).hint("remove the flag"))
            }
            CheckFormat::Text => several_as_text(console, arguments, &jobs),
            CheckFormat::Json => several_as_json(console, job, &jobs),
        };
    }

    let file = text.and_then(|text| text.job());
    match arguments.check.format {
        CheckFormat::Text => one_as_text(console, arguments, file).err().unwrap_or(Exit::Success),
        CheckFormat::Json => one_as_json(console, arguments, file),
    }
}

fn one_as_text(console: &Console, arguments: &CheckCommand, file: Result<JobFile, Unusable>) -> Result<(), Exit> {
    let file = file.map_err(|unusable| console.refuse_file(&unusable))?;
    let cores = given::cores_to_plan(&arguments.check.job, &file).map_err(|error| console.refuse_alone(error))?;
    let summary = summary_as_asked(console, arguments, &file, cores)?;
    console.info(&format!("{}: {summary}", file.source.name));
    Ok(())
}

/// Always prints one line of JSON, even on errors: the caller is a program that can't read stderr.
fn one_as_json(console: &Console, arguments: &CheckCommand, file: Result<JobFile, Unusable>) -> Exit {
    let previous = Previous::read(&arguments.previous_directory, arguments.previous_plan_version);
    let reply = file.map_or_else(|unusable| unusable_reply(&unusable), |file| reply(&arguments.check.job, &file, previous));
    if let Some(path) = &arguments.check.termination_log {
        termination::write_plan_check(path, &reply);
    }
    print_json(console, &plan_check::to_json(&reply), reply.valid)
}

fn several_as_text(console: &Console, arguments: &CheckCommand, jobs: &Jobs<'_>) -> Exit {
    let mut invalid = Vec::new();
    for (index, name) in jobs.names.iter().enumerate() {
        let name = printable(&name.to_string());
        let file = for_cluster(jobs, index).map_err(|unusable| console.refuse_file(&unusable));
        let cores = |file: &JobFile| given::cores_in_cluster(&arguments.check.job, file);
        match file.and_then(|file| summary_as_asked(console, arguments, &file, cores(&file))) {
            Ok(summary) => console.info(&format!("{name}: {summary}")),
            Err(_) => {
                console.info(&format!("{name}: has errors"));
                invalid.push(name);
            }
        }
    }

    if invalid.is_empty() {
        console.info(&format!("{} jobs: no errors", jobs.names.len()));
        return Exit::Success;
    }
    console.info(&format!("{} jobs: errors in {}", jobs.names.len(), invalid.join(", ")));
    Exit::UserError
}

fn several_as_json(console: &Console, arguments: &JobArgs, jobs: &Jobs<'_>) -> Exit {
    let mut replies = Vec::new();
    for (index, name) in jobs.names.iter().enumerate() {
        let reply =
            for_cluster(jobs, index).map_or_else(|unusable| unusable_reply(&unusable), |file| reply(arguments, &file, Ok(None)));
        let mut reply = json!(reply);
        reply["namespace"] = json!(name.namespace);
        reply["name"] = json!(name.name);
        replies.push(reply);
    }

    let is_valid = replies.iter().all(|reply| reply["valid"] == true);
    print_json(console, &json!({"valid": is_valid, "jobs": replies}).to_string(), is_valid)
}

/// One of several jobs. They are meant for a cluster, so what the operator would refuse is an error.
pub(crate) fn for_cluster(jobs: &Jobs<'_>, index: usize) -> Result<JobFile, Unusable> {
    let file = jobs.job(index)?;
    match plan_check::refused_by_operator(&file) {
        Some(refusal) => Err(Unusable { diagnostics: refusal.into(), source: file.source }),
        None => Ok(file),
    }
}

fn print_json(console: &Console, json: &str, is_valid: bool) -> Exit {
    match console.rows(&format!("{json}\n")) {
        Exit::Success if !is_valid => Exit::UserError,
        exit => exit,
    }
}

/// Plans a job, and prints its errors or its notes. Returns what it consists of.
pub(crate) fn summary(console: &Console, arguments: &JobArgs, file: &JobFile, cores: usize) -> Result<String, Exit> {
    let given = given::to_plan(arguments, file).map_err(|error| console.refuse_alone(error))?;
    let plan = planning::plan_for_workers(file, &given, file.replicas, cores)
        .map_err(|errors| console.refuse(&Located::in_sql(&errors, file), &errors))?;
    summary_of_plan(console, file, &given, &plan)
}

/// Like [`summary`], but with `--connect` for the tables that copied databases have now.
fn summary_as_asked(console: &Console, arguments: &CheckCommand, file: &JobFile, cores: usize) -> Result<String, Exit> {
    if !arguments.connect {
        return summary(console, &arguments.check.job, file, cores);
    }

    let refuse = |errors: Diagnostics| console.refuse(&Located::in_sql(&errors, file), &errors);
    let given = given::to_run(&arguments.check.job, file).map_err(|error| console.refuse_alone(error))?;
    planning::plan_for_workers(file, &given, file.replicas, cores).map_err(refuse)?;

    let planner = planning::planner(file, &given, file.replicas * cores).current_tables(&file.sql).map_err(refuse)?;
    summary_of_plan(console, file, &given, &planner.plan(&file.sql).map_err(refuse)?)
}

fn summary_of_plan(console: &Console, file: &JobFile, given: &Given, plan: &JobPlan) -> Result<String, Exit> {
    plan_check::check_deployable(plan, file, given).map_err(|error| console.refuse_alone(error))?;

    let of_storage =
        Vec::from_iter(checkpoints::changed_meaning(plan, file).into_iter().chain(checkpoints::too_many_copies(file)));
    let of_operator = Vec::from_iter(plan_check::refused_by_operator(file));
    let notes = [of_operator, plan.notes.clone(), plan.changed_meanings(), of_storage].concat();
    for note in &plan_check::notes(&notes, file) {
        console.info(note);
    }

    let count = |is: fn(&Role) -> bool| plan.graph.nodes.iter().filter(|node| is(&node.role)).count();
    let sources = counted(count(|role| matches!(role, Role::Source(_))) as u64, "source");
    let sinks = counted(count(|role| matches!(role, Role::Sink(_))) as u64, "sink");
    let nodes = counted(plan.graph.nodes.len() as u64, "node");
    Ok(format!("no errors; {sources}, {sinks}, {nodes}"))
}

/// What a planner would answer.
pub(crate) fn reply(arguments: &JobArgs, file: &JobFile, previous: Result<Option<Previous>, Diagnostics>) -> PlanCheckReply {
    let given = given::to_plan(arguments, file).map_err(|error| vec![problem(&error, None)]);
    given.and_then(|given| check_file(file, &given, previous)).unwrap_or_else(refused)
}

fn unusable_reply(unusable: &Unusable) -> PlanCheckReply {
    refused(problems_of(&unusable.diagnostics))
}

#[cfg(all(test, feature = "kafka", feature = "postgres"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_crds::admin::v1::PlanCheckRequest;
    use tiderace_engine::connect::Secrets;
    use tiderace_node::job_file::SourceText;

    use super::*;
    use crate::job::connectors;

    const SOURCE: &str = "CREATE TABLE t (a INT) WITH (connector = 'datagen', 'number-of-rows' = '1');\n";

    fn manifest(sql: &str, mut spec: serde_json::Value) -> serde_json::Value {
        spec["sql"] = json!({"inline": sql});
        json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "a"}, "spec": spec})
    }

    fn reply(sql: &str) -> PlanCheckReply {
        let job = manifest(sql, json!({"resources": {"cpu": 2}}));
        plan_check::check_request(&PlanCheckRequest::new(job), &connectors::all())
    }

    #[test]
    fn a_sink_that_cannot_use_checkpoints_in_s3_is_refused_before_any_worker_stops() {
        let kafka = "connector = 'upsert-kafka', topic = 'o', 'properties.bootstrap.servers' = '127.0.0.1:1', \
                     'key.format' = 'json', 'value.format' = 'json'";
        let jdbc = "connector = 'jdbc', url = 'jdbc:postgresql://127.0.0.1:1/d', username = 'u', 'table-name' = 'o'";
        for sink in [kafka, jdbc] {
            for (directory, guarantee, is_valid) in
                [("s3://b/j", "at-least-once", false), ("s3://b/j", "exactly-once", true), ("j", "at-least-once", true)]
            {
                let checked = reply(&format!(
                    "SET 'checkpoint.directory' = '{directory}'; {SOURCE}
                     CREATE TABLE o (a INT PRIMARY KEY NOT ENFORCED, n BIGINT) WITH ({sink}, 'sink.delivery-guarantee' = '{guarantee}');
                     INSERT INTO o SELECT a, count(*) FROM t GROUP BY a;"
                ));
                assert_eq!(checked.valid, is_valid, "{checked:?}");
                assert!(checked.errors.iter().all(|error| error.code == "TR-4005"), "{checked:?}");
            }
        }
    }

    #[test]
    fn a_volume_that_changes_what_a_database_needs_gets_a_note() {
        let jdbc = "'jdbc', url = 'jdbc:postgresql://127.0.0.1/d', 'table-name' = 'o', username = 'u'";
        let note = |connector: &str, spec| {
            let sql = format!("{SOURCE}CREATE TABLE o (a INT) WITH (connector = {connector}); INSERT INTO o SELECT a FROM t;");
            let file =
                JobFile::from_manifest(SourceText { name: "job".to_owned(), text: manifest(&sql, spec).to_string() }).unwrap();
            let plan = planning::plan_for_workers(&file, &Given::new(connectors::all(), Secrets::default()), 1, 1).unwrap();
            checkpoints::changed_meaning(&plan, &file).map(|note| note.message)
        };

        assert!(note(jdbc, json!({"storage": {"size": "1Gi"}})).unwrap().contains("sink `o` needs a table"));
        assert_eq!(note(jdbc, json!({"storage": {"size": "1Gi", "checkpoints": true}})), None);
        assert_eq!(note(jdbc, json!({})), None);
        assert_eq!(note("'print'", json!({"storage": {"size": "1Gi"}})), None);
    }
}

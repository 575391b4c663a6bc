//! The reply of `tiderace check --format json`.

use tiderace_crds::admin::Problem;
use tiderace_crds::admin::v1::PlanCheckReply;
use tiderace_node::job::plan_check::{check_file, problem, problems_of, refused};
use tiderace_node::job::state_diff::Previous;
use tiderace_node::job_file::JobFile;

use super::given;
use crate::args::CheckCommand;

/// Checks the job that the command line names.
pub(crate) fn check(arguments: &CheckCommand) -> PlanCheckReply {
    check_arguments(arguments).unwrap_or_else(refused)
}

fn check_arguments(arguments: &CheckCommand) -> Result<PlanCheckReply, Vec<Problem>> {
    let job = &arguments.check.job;
    let file = JobFile::read(&job.job).map_err(|unusable| problems_of(&unusable.diagnostics))?;
    let given = given::to_plan(job, &file).map_err(|error| vec![problem(&error, None)])?;
    check_file(&file, &given, Previous::read(&arguments.previous_directory, arguments.previous_plan_version))
}

#[cfg(all(test, feature = "kafka", feature = "postgres"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;
    use tiderace_crds::admin::v1::PlanCheckRequest;
    use tiderace_engine::connect::Secrets;
    use tiderace_node::job::planning::{self, Given};
    use tiderace_node::job::{checkpoints, plan_check};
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

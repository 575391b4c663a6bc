//! The book's reference pages, generated from the tables that the code itself uses.

use tiderace_engine::error::Code;

use crate::cli::args::ListFormat;
use crate::reference::listing;
use crate::serve;

const SUMMARY: &str = "\
# Summary

[Introduction](guide/introduction.md)

- [Installing](guide/install.md)
  - [Upgrading from 0.1.0](guide/migration.md)
- [Querying files](guide/query.md)
  - [Query reference](reference/query.md)
- [Tutorial](guide/tutorial.md)
  - [From topic to topic](guide/kafka-tutorial.md)
- [Time and lateness](guide/time.md)
  - [Time details](reference/time.md)
- [Latency](guide/latency.md)
- [State that is larger than memory](guide/state.md)
- [Time to live](guide/ttl.md)
- [Checkpoints](guide/checkpoints.md)
  - [Editing a job](guide/edits.md)
  - [Savepoints and S3](guide/savepoints.md)
- [Copying a database](guide/databases.md)
  - [Verifying a target](guide/verify.md)
  - [Resynchronizing a target](guide/resync.md)
- [Several workers](guide/workers.md)
- [Workers on plain machines](guide/machines.md)
- [SQL](guide/sql.md)
  - [SQL details](reference/sql.md)
  - [Aggregates](guide/aggregates.md)
  - [Joins and subqueries](guide/joins.md)
  - [Joins by time, and lookups](guide/time-joins.md)
    - [Details of joins by time](reference/time-joins.md)
  - [Top-N and deduplication](guide/top-n.md)
  - [OVER windows](guide/over.md)
  - [Sessions](guide/sessions.md)
  - [Patterns](guide/patterns.md)
  - [Changing tables and keyed sinks](guide/changelogs.md)
  - [Plans](guide/plans.md)
    - [Rules of each plan version](reference/plan-versions.md)
  - [Numbers](guide/numbers.md)
  - [Functions](reference/functions.md)
  - [User functions](guide/user-functions.md)
  - [Settings](reference/settings.md)
  - [Flink scripts](guide/flink-scripts.md)
  - [Flink's functions](guide/flink-functions.md)
  - [Differences from Flink](guide/flink-differences.md)
- [Connectors and formats](guide/connectors.md)
  - [Files](guide/filesystem.md)
    - [Filesystem reference](reference/filesystem.md)
  - [Files on S3](guide/s3.md)
  - [Google Cloud Storage and Azure](guide/gcs-azure.md)
  - [Kafka](guide/kafka.md)
    - [Kafka reference](reference/kafka.md)
  - [HTTP ingest](guide/webhook.md)
  - [Backfill](guide/backfill.md)
  - [PostgreSQL](guide/postgres.md)
    - [PostgreSQL reference](reference/postgres.md)
  - [MySQL](guide/mysql.md)
  - [MongoDB](guide/mongodb.md)
  - [Redis](guide/redis.md)
  - [ClickHouse](guide/clickhouse.md)
  - [HTTP lookups and sinks](guide/http.md)
  - [Delta Lake](guide/delta.md)
  - [Iceberg](guide/iceberg.md)
  - [Writing lake tables](guide/lakes.md)
  - [Reading lake tables](guide/lake-sources.md)
  - [Catalogs and hints](guide/catalogs.md)
  - [Shared definitions](guide/shared-definitions.md)
  - [Formats](guide/formats.md)
    - [Format details](reference/formats.md)
  - [Avro, Protobuf and schema registries](guide/schemas.md)
  - [Text file encodings and dialects](guide/text-files.md)
  - [Reference](reference/connectors.md)
- [Querying a running job](guide/serving.md)
- [Readers](guide/readers.md)
- [Data frames, and views as sources](guide/flight.md)
  - [Ports, roles and TLS](guide/access.md)
  - [The console](guide/console.md)
- [Testing a job](guide/testing.md)
- [On Kubernetes](guide/kubernetes.md)
  - [Your own cluster](guide/clusters.md)
  - [Upgrades, rollbacks and rescaling](guide/upgrades.md)
  - [Autoscaling](guide/autoscaling.md)
  - [Snapshots](guide/snapshots.md)
  - [Disaster recovery](guide/recovery.md)
  - [kubectl tiderace](guide/kubectl.md)
  - [StreamingJob reference](reference/streamingjob.md)
- [Production checklist](guide/production.md)
- [Troubleshooting](guide/troubleshooting.md)
- [Command line](guide/command-line.md)
  - [Inspecting files](guide/inspect.md)
- [Embedding in a Rust program](guide/embedding.md)
- [The worker process](guide/serve.md)
  - [Metrics](reference/metrics.md)
  - [Admin API](reference/admin-api.md)
- [Adding a SQL test](contributing/sql-test.md)
- [Adding a function](contributing/function.md)
- [Adding an operator](contributing/operator.md)
- [Adding a connector](contributing/connector.md)
- [Finding your way in the planner](contributing/planner.md)
- [How Tiderace is tested](contributing/testing.md)
  - [Tests of storage](contributing/storage-tests.md)
- [Builds](contributing/builds.md)
- [Design](design/README.md)
  - [Planning](design/planning.md)
  - [Expressions and functions](design/expressions.md)
  - [Aggregation and windows](design/aggregation.md)
  - [Joins](design/joins.md)
  - [Ranks, sessions, patterns and row times](design/ranks.md)
  - [The runtime](design/runtime.md)
  - [The runner and its hosts](design/runner.md)
  - [Embedding](design/embedding.md)
  - [Storage](design/storage.md)
  - [State and edits](design/state.md)
  - [Checkpoints and snapshots](design/checkpoints.md)
  - [Starts, restores and rescales](design/restore.md)
  - [Several workers](design/cluster.md)
  - [Failover](design/failover.md)
  - [The Kubernetes operator](design/operator.md)
  - [Connectors](design/connectors.md)
  - [Decoding records](design/formats.md)
  - [Kafka](design/kafka.md)
  - [Change data capture](design/cdc.md)
  - [Sinks for databases and services](design/sinks.md)
  - [Fencing](design/fencing.md)
  - [Copying, resynchronizing and verifying databases](design/databases.md)
  - [Lake tables](design/lakes.md)
  - [Serving views](design/serving.md)
  - [HTTP ingest](design/webhook.md)
- [The protocol between workers](reference/cluster-protocol.md)
- [Protocols of the connectors](reference/connector-protocols.md)
- [Rules of the operator](reference/operator-rules.md)
- [Budgets and details of the engine](reference/engine-internals.md)
- [Files of the storage layer](storage-format.md)
- [Measured figures](bench/README.md)
  - [TPC-H and TPC-DS](bench/tpc.md)
- [Errors](reference/errors.md)
";

const NOTE: &str = "<!-- Generated by `make update`. Do not edit. -->\n";

const METRICS_INTRODUCTION: &str = "\
A worker serves these metrics at `GET /metrics` on its health port. The engine publishes its counts once per tick, so a value is at most one
tick old. Counters start at 0 when the process starts. The operator has its own metrics, named `tiderace_operator_…`.
";

const ADMIN_INTRODUCTION: &str = "\
JSON over HTTPS on port 8443. Both sides need a certificate signed by the job's CA; other clients fail the handshake. Bodies are limited to
4 MiB and requests to 30 s. Error responses have the form `{\"error\": {\"code\", \"message\", \"hint\"}}`. The header
`tiderace-deploy-epoch` names the deploy epoch that the request is for; a worker in another epoch responds with 409 and does nothing. Types and fields
are in [admin-api.json](admin-api.json), also served at `GET /openapi.json`.
";

/// Each generated page: its path under `docs/`, and its text.
#[must_use]
pub fn pages() -> Vec<(&'static str, String)> {
    let mut summary = SUMMARY.to_owned();
    let mut errors = format!(
        "# Errors\n\n{NOTE}\nEvery message has a code. `tiderace error TR-1001` prints its page.\n\n| code | |\n|---|---|\n"
    );
    for code in Code::ALL {
        summary += &format!("  - [{code}: {}](errors/{code}.md)\n", escaped(code.title()));
        errors += &format!("| [{code}](../errors/{code}.md) | {} |\n", code.title());
    }
    vec![
        ("SUMMARY.md", summary),
        ("reference/errors.md", errors),
        ("reference/functions.md", format!("# Functions\n\n{NOTE}\n{}", listing::functions_text(ListFormat::Markdown))),
        ("reference/settings.md", format!("# Settings\n\n{NOTE}\n{}", listing::settings_markdown())),
        (
            "reference/metrics.md",
            format!("# Metrics of a worker\n\n{NOTE}\n{METRICS_INTRODUCTION}\n{}", serve::metrics_markdown()),
        ),
        (
            "reference/admin-api.md",
            format!("# Admin API of a worker\n\n{NOTE}\n{ADMIN_INTRODUCTION}\n{}", serve::openapi_markdown()),
        ),
        ("reference/admin-api.json", serve::openapi_text()),
        ("reference/connectors.md", format!("# Connectors and formats\n\n{NOTE}\n{}", listing::everything_markdown())),
    ]
}

fn escaped(title: &str) -> String {
    title.replace('[', "\\[").replace(']', "\\]")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::path::{Path, PathBuf};

    use super::*;

    fn docs() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
    }

    #[test]
    fn generated_pages_are_up_to_date() {
        let mut stale = Vec::new();
        for (path, wanted) in pages() {
            let file = docs().join(path);
            if std::env::var_os("UPDATE").is_some() {
                std::fs::create_dir_all(file.parent().unwrap()).unwrap();
                std::fs::write(&file, &wanted).unwrap();
            }
            if std::fs::read_to_string(&file).unwrap_or_default() != wanted {
                stale.push(path);
            }
        }
        assert!(stale.is_empty(), "docs/{} out of date: run make update", stale.join(", docs/"));
    }

    /// All Markdown files under `docs/`.
    fn all_pages() -> Vec<PathBuf> {
        let (mut folders, mut pages) = (vec![docs()], Vec::new());
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension().is_some_and(|e| e == "md") {
                    pages.push(path);
                }
            }
        }
        pages
    }

    /// A page that isn't in the summary isn't in the book, and links to it lead nowhere there.
    #[test]
    fn every_page_is_in_the_book() {
        let summary = std::fs::read_to_string(docs().join("SUMMARY.md")).unwrap();
        let missing: Vec<_> = all_pages()
            .iter()
            .map(|page| page.strip_prefix(docs()).unwrap().display().to_string())
            .filter(|page| page != "SUMMARY.md" && !summary.contains(&format!("({page})")))
            .collect();
        assert!(missing.is_empty(), "not in SUMMARY of worker/src/reference/book.rs: {missing:?}");
        let mut links: Vec<_> = summary.split("](").skip(1).filter_map(|rest| rest.split(')').next()).collect();
        links.sort_unstable();
        let twice: Vec<_> = links.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
        assert!(twice.is_empty(), "twice in SUMMARY of worker/src/reference/book.rs: {twice:?}");
    }

    /// Every relative link of a page leads to a file.
    #[test]
    fn no_link_is_broken() {
        let root = docs().join("..");
        let mut pages = all_pages();
        pages.extend([root.join("README.md"), root.join("CONTRIBUTING.md")]);
        let mut broken = Vec::new();
        for page in &pages {
            let text = std::fs::read_to_string(page).unwrap();
            for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
                let file = target.split('#').next().unwrap_or_default();
                if file.is_empty() || file.contains("://") || !file.contains('.') || file.contains(char::is_whitespace) {
                    continue;
                }
                if !page.parent().unwrap().join(file).exists() {
                    broken.push(format!("{}: {target}", page.display()));
                }
            }
        }
        assert!(pages.len() > 60 && broken.is_empty(), "{}", broken.join("\n"));
    }
}

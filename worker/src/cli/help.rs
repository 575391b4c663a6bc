//! The text that follows the options in each command's `--help`.

pub(super) const MAIN: &str = "\
Examples:
  tiderace run job.sql                          run a SQL file
  tiderace run job.yaml --cores 2               run a StreamingJob manifest on two cores
  tiderace run job.sql --listen                 query its views with psql, and watch it in a browser
  tiderace query \"SELECT * FROM 'a.csv'\"        query a file
  tiderace schema events.jsonl.gz               infer a CREATE TABLE statement from a file
  echo \"SELECT 1 + 1\" | tiderace run -          run SQL from stdin
  tiderace check job.yaml                       check a job for errors
  tiderace explain job.sql                      show a job's plan and state
  tiderace diff checkpoints job.sql             show what an edit does to a job's state
  tiderace test                                 run the tests in this directory
  tiderace connectors filesystem                show the options of a connector

Exit codes: 0 success, 1 invalid job, 2 invalid command line, 3 the job failed while running.";

pub(super) const TOP: &str = "\
Examples:
  tiderace top                                  monitor all of your `tiderace run` jobs; press q to quit
  tiderace top orders --once                    print one snapshot of one job

Rates are measured over the last second. For jobs in a cluster, use `kubectl tiderace top`.";

pub(super) const RUN: &str = "\
Examples:
  tiderace run job.sql
  tiderace run job.yaml -D input=/data/bids --cores 4 --memory 8Gi
  tiderace run job.sql --query 'SELECT * FROM totals ORDER BY n DESC LIMIT 10'
  tiderace run job.sql --listen --checkpoint-dir checkpoints
  tiderace run job.sql --workers 3 --cores 2 --checkpoint-dir checkpoints
  tiderace run job.sql --checkpoint-dir checkpoints --restore-from savepoints/monday --rewind
  tiderace run job.sql --log json 2>log.jsonl >rows.txt

Rows from `print` sinks and bare SELECTs go to stdout, and everything else to stderr.

Ctrl-C or SIGTERM stops the sources, drains all rows to the sinks and exits with 0. A second signal aborts immediately: rows may \
not reach the sinks, and the exit code is 128 plus the signal number. If stdout is closed (`| head`), a job with no other sinks stops.";

pub(super) const TEST: &str = "\
Examples:
  tiderace test --init orders.yaml              create orders.test.yaml with an example case
  tiderace test                                 run all *.test.yaml in this directory
  tiderace test orders.yaml --filter late       run the cases whose name contains 'late'
  tiderace test --update                        replace the expected rows with the actual rows
  tiderace test jobs --junit report.xml         write a report for CI

A test file is named JOB.test.yaml and is next to its job:
  cases:
    - name: totals by region
      given:
        orders:
          - {id: 1, region: north, amount: 12.50, at: 2026-01-01 12:00:05}
      expect:
        totals:
          - {region: north, total: 12.50}

No source, sink or lookup table is opened. See docs/reference/testing.md for all keys.
Exit codes: 0 all cases passed, 1 a case failed or a file is invalid, 2 invalid command line or no matching case.";

pub(super) const QUERY: &str = "\
Examples:
  tiderace query \"SELECT channel, count(*) FROM 'events.jsonl.gz' GROUP BY channel\"
  tiderace query \"SELECT o.*, c.country FROM 'orders.csv' o JOIN 'customers.parquet' c USING (customer_id) LIMIT 10\"
  tiderace query \"DESCRIBE 'orders.csv'\"
  tiderace query \"SELECT * FROM 'logs/*.json'\" -o logs.parquet
  cat orders.csv | tiderace query \"SELECT sum(amount) FROM '-'\"

Put a file, directory or glob pattern in single quotes; its format and columns are inferred. It may be an s3:// path, or \
the folder of a Delta or Iceberg table. Joins, ORDER BY and OVER are supported. \
Run `tiderace` without arguments for an interactive shell.";

pub(super) const SCHEMA: &str = "\
Examples:
  tiderace schema events.jsonl.gz
  tiderace schema 'data/dt=*/*.parquet' --name bids > job.sql
  tiderace schema s3://lake/orders
  tiderace schema postgresql://app@db/shop --secrets secrets --connector postgres-cdc
  tiderace schema http://registry:8081 --table orders
  tiderace schema lake.sales.orders --job job.sql";

pub(super) const CHECK: &str = "\
Examples:
  tiderace check job.yaml
  tiderace check job.sql -D input=/data/bids --log json
  tiderace check job.yaml --format json | jq .errors
  kustomize build | tiderace check -            check all jobs, with the ConfigMaps that they name";

pub(super) const SERVE: &str = "\
Examples:
  tiderace serve                                run in a pod, with the paths that the operator mounts
  tiderace serve --config worker.toml           run on a plain machine, and find the other workers from one address
  tiderace serve --planner                      only serve /v1/plan:check
  tiderace serve --job-directory job --tls-directory tls --work-directory work --secrets-directory secrets
  tiderace serve --workers 3 --ordinal 0 --peers 'orders-{ordinal}.orders:8444'

SIGTERM stops the sources, drains within --drain-seconds and exits with 0. When the job finishes, the process stays up to report \
its final status. When the job fails, the process writes the cause to the termination log and exits with 3.";

pub(super) const EXPLAIN: &str = "\
Examples:
  tiderace explain job.sql
  tiderace explain job.sql --trace
  tiderace explain job.yaml --format json | jq .
  tiderace explain job.sql --format html > plan.html && xdg-open plan.html";

pub(super) const CONNECTORS: &str = "\
Examples:
  tiderace connectors
  tiderace connectors filesystem";

pub(super) const INSPECT: &str = "\
Examples:
  tiderace inspect state checkpoints
  tiderace inspect wal /data/wal --verify
  tiderace inspect log /data/audit --entries 20
  tiderace inspect checkpoint /data/core-0 --verify --json | jq .
  tiderace inspect shard /data/core-0/manifest-00000000000000000007
  tiderace inspect pages /data/core-0 --verify
  tiderace inspect wal /data/wal --repair truncate     modifies files, keeps backups
  tiderace inspect pages /data/core-0 --repair set-aside

You can inspect the files of a running job, but not repair them. The exit code is 3 if --verify finds damage.";

pub(super) const COMPLETIONS: &str = "\
Examples:
  tiderace completions bash > /etc/bash_completion.d/tiderace
  tiderace completions zsh > ~/.zfunc/_tiderace
  tiderace completions fish > ~/.config/fish/completions/tiderace.fish";

pub(super) const DROP_SLOTS: &str = "\
The server then frees the WAL that it has retained, and the job can no longer resume from any of its checkpoints.";

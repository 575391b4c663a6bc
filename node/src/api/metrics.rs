//! `/metrics`: the table of a worker's metrics, and the page that Prometheus reads.
//!
//! Everything is read at scrape time from counts that the engine publishes at its barriers anyway; nothing is counted for Prometheus
//! alone.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use prometheus::{CounterVec, Encoder, GaugeVec, Opts, Registry, TextEncoder};
use tiderace_crds::admin::{ClusterStatus, WorkerState};
use tiderace_engine::error::Code;
use tiderace_engine::runtime::{JobProgress, NodeKind, SilentSource};
use tiderace_runner::group::{Group, Shortage};
use tiderace_views::{ViewState, ViewStatus};

use crate::host::cluster_status::{cluster_status, vnodes};
use crate::host::tally::Tally;
use crate::host::{Host, Kept, Moment, Planned, now_ms, watermark_us};
use crate::http::tls::CertificateCounts;
use crate::job::connector_status::ConnectorReport;
use crate::job::machine;

/// Whether a value only grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Grows from 0 at each start of the process.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// One metric.
#[derive(Clone, Copy, Debug)]
pub struct MetricSpec {
    /// The name, ending in the unit.
    pub name: &'static str,
    /// Whether it only grows.
    pub kind: MetricKind,
    /// Its labels.
    pub labels: &'static [&'static str],
    /// One sentence.
    pub help: &'static str,
}

macro_rules! metrics {
    ($($constant:ident = $kind:ident $name:literal [$($label:literal),*] $help:literal;)*) => {
        $(const $constant: &str = $name;)*
        /// Every metric of a worker, in the order of the reference.
        pub const METRICS: &[MetricSpec] = &[$(
            MetricSpec { name: $name, kind: MetricKind::$kind, labels: &[$($label),*], help: $help }
        ),*];
    };
}

metrics! {
    BUILD_INFO = Gauge "tiderace_build_info" ["version", "commit"] "Always 1, with the version and commit of the build.";
    JOB_INFO = Gauge "tiderace_job_info" ["job_name", "deploy_epoch", "plan_hash"] "Always 1, with the job's name, deploy epoch and plan hash (empty until the job is planned).";
    JOB_STATE = Gauge "tiderace_job_state" ["state"] "1 for the job's current state, 0 for the others: Starting, Running, Draining, Stopped, Finished, Failed.";
    START_TIME = Gauge "tiderace_start_time_seconds" [] "Start time of the process, in Unix seconds.";
    JOB_UPTIME = Gauge "tiderace_job_uptime_seconds" [] "Time since the job started; stops increasing when the job ends.";
    ROWS_IN = Counter "tiderace_rows_in_total" ["source"] "Rows read by a source, including rejected rows.";
    ROWS_OUT = Counter "tiderace_rows_out_total" ["sink"] "Changes sent to a sink.";
    BYTES_IN = Counter "tiderace_bytes_in_total" ["source"] "Size of the decoded rows read by a source.";
    BYTES_OUT = Counter "tiderace_bytes_out_total" ["sink"] "Size of the rows sent to a sink, before encoding.";
    ROWS_DROPPED = Counter "tiderace_rows_dropped_total" ["node", "cause"] "Dropped rows, by node and cause: `late`, or the error code of skipped bad rows.";
    ROWS_KEPT_ASIDE = Counter "tiderace_rows_kept_aside_total" ["node", "cause"] "Rows diverted to `LATE DATA TO` or a dead-letter table, by node and cause.";
    SPLITS_OPENED = Counter "tiderace_source_splits_opened_total" ["source"] "Splits (files or partitions) opened by a source.";
    SPLITS_FINISHED = Counter "tiderace_source_splits_finished_total" ["source"] "Splits read completely by a source.";
    PARTITIONS = Gauge "tiderace_source_partitions" ["source"] "Source partitions assigned to this worker; 0 for sources without partitions.";
    SOURCE_ENDED = Gauge "tiderace_source_ended" ["source"] "1 if a source has reached the end of its input or was stopped.";
    WATERMARK = Gauge "tiderace_watermark_timestamp_seconds" ["node", "kind"] "Watermark of a node, in Unix seconds. Absent without a watermark, and after the end of the input.";
    LAG = Gauge "tiderace_lag_seconds" ["node", "kind"] "How far a node's watermark is behind the wall clock; 0 for a source that has caught up. Downstream of caught-up sources, it is measured against their watermark. Absent without a watermark.";
    SILENT = Gauge "tiderace_source_silent_seconds" ["source"] "How long a source or one of its splits has been idle while holding windows open; otherwise 0.";
    HELD = Gauge "tiderace_watermark_held_seconds" ["source", "split"] "How long the partition or file that holds back a source's watermark has been idle. Absent if there is none.";
    BEHIND = Gauge "tiderace_connector_behind_records" ["node", "kind"] "Backlog of records for a source to read or a sink to send. Absent if unknown.";
    WAITING = Gauge "tiderace_connector_waiting" ["node", "kind"] "1 while a source or sink is waiting for an unavailable server, which the log names.";
    STANDING_STILL = Gauge "tiderace_standing_still" [] "1 while this worker reads no rows and waits for a server or for its state; otherwise 0.";
    PASSED_OVER = Counter "tiderace_connector_passed_over_total" ["node", "cause"] "Records skipped by a connector: tombstones, records deleted before they were read, and rows rejected by a sink's server.";
    RETAINED = Gauge "tiderace_slot_retained_bytes" ["source"] "WAL retained for a source's replication slot, measured every 30 s. Absent without a permanent slot.";
    TABLE_STATE = Gauge "tiderace_table_state" ["table", "state"] "1 for the state that a table of a copied database is in: `loading`, `following` or `paused`.";
    TABLE_REPLACED = Gauge "tiderace_table_replaced_values" ["table"] "Values of a copied table that its target can't hold, since the table's last load began.";
    NODE_ROWS_IN = Counter "tiderace_node_rows_in_total" ["node", "kind"] "Input rows of a plan node.";
    NODE_ROWS_OUT = Counter "tiderace_node_rows_out_total" ["node", "kind"] "Output rows of a plan node, excluding late and rejected rows.";
    NODE_STATE = Gauge "tiderace_node_state_bytes" ["node", "kind"] "State size of a node; for a sink, the rows buffered for the current epoch.";
    LOOKUPS = Counter "tiderace_lookups_total" ["node", "result"] "Lookups served from memory (`hit`) or sent to the table (`miss`).";
    NODE_QUEUED = Gauge "tiderace_node_queued_bytes" ["node", "kind"] "Size of a node's input queues.";
    NODE_OUTBOUND = Gauge "tiderace_node_outbound_bytes" ["node", "kind"] "Size of a node's output waiting to be sent to other cores.";
    EPOCHS = Counter "tiderace_epochs_total" [] "Epochs completed by all nodes on all cores.";
    CORES = Gauge "tiderace_cores" [] "Cores of this worker.";
    CORE_BUSY = Counter "tiderace_core_busy_seconds_total" ["core"] "Time a core spent working.";
    CORE_IDLE = Counter "tiderace_core_idle_seconds_total" ["core"] "Time a core spent idle.";
    THROTTLED = Counter "tiderace_throttled_seconds_total" [] "Time in which a core had work, but other processes had the CPU; the mean of the cores. Absent unless the worker shares its cores.";
    CORE_TURN = Gauge "tiderace_core_longest_turn_seconds" ["core"] "Longest time a core has worked without polling its queues and timers.";
    STATE = Gauge "tiderace_state_bytes" ["core"] "Size of a core's state in memory.";
    STATE_BUDGET = Gauge "tiderace_state_budget_bytes" ["core"] "Memory limit for a core's state; a job that exceeds it fails with TR-2009, unless it has a `state.directory`.";
    QUEUE = Gauge "tiderace_queue_bytes" ["core"] "Size of the input queues of a core's nodes.";
    QUEUE_BUDGET = Gauge "tiderace_queue_budget_bytes" ["core"] "Queue size at which backpressure starts: an eighth of the state budget, or less if state has used the rest.";
    IO_BACKEND = Gauge "tiderace_io_backend" ["core", "backend"] "Always 1, with the I/O backend that a core uses for `state.directory`: io_uring or threads.";
    STATE_RELIEF = Gauge "tiderace_state_memory_relief_ratio" ["core"] "Fraction of a core's state budget released because of memory pressure.";
    STATE_WRITTEN = Counter "tiderace_state_written_bytes_total" ["core"] "Bytes of pages that a core wrote to its `state.directory`.";
    STATE_PAGES_WRITTEN = Counter "tiderace_state_pages_written_total" ["core"] "Pages that a core wrote to its `state.directory`.";
    STATE_PAGES_READ = Counter "tiderace_state_pages_read_total" ["core"] "Pages that a core read back from its `state.directory`.";
    STATE_PAGES_AWAITED = Counter "tiderace_state_pages_waited_for_total" ["core"] "Page reads that blocked the core.";
    CHECKPOINTS_COMPLETED = Counter "tiderace_checkpoints_completed_total" [] "Checkpoints completed by all workers. All checkpoint metrics are absent if checkpointing is off.";
    CHECKPOINTS_FAILED = Counter "tiderace_checkpoints_failed_total" [] "Checkpoints that started but did not complete.";
    CHECKPOINT_INTERVAL = Gauge "tiderace_checkpoint_interval_seconds" [] "The setting `checkpoint.interval`.";
    CHECKPOINT_AGE = Gauge "tiderace_checkpoint_age_seconds" [] "Time since the last checkpoint, or since the start of the process if it has completed none. Absent once the job has ended.";
    CHECKPOINT_TIME = Gauge "tiderace_checkpoint_timestamp_seconds" [] "Unix time of the last checkpoint. Absent, like its number, duration and size, until the process has completed one.";
    CHECKPOINT_VERSION = Gauge "tiderace_checkpoint_version" [] "The number of the last checkpoint.";
    CHECKPOINT_DURATION = Gauge "tiderace_checkpoint_duration_seconds" [] "How long the last checkpoint took.";
    CHECKPOINT_SIZE = Gauge "tiderace_checkpoint_size_bytes" [] "What this worker wrote for the last checkpoint, which is usually only the changes.";
    CHECKPOINT_STATE = Gauge "tiderace_checkpoint_state_bytes" [] "The size of this worker's state in the last checkpoint.";
    RESCALE_REWRITES = Gauge "tiderace_rescale_rewrites_state" [] "1 if the next rescale has worker 0 rewrite all state, which an earlier release has written.";
    WORKERS = Gauge "tiderace_workers" [] "The number of workers of the job.";
    WORKERS_MISSING = Gauge "tiderace_workers_missing" [] "Other workers that this one cannot reach or refuses.";
    HOSTED_WORKERS = Gauge "tiderace_hosted_workers" [] "Lost workers whose cores this worker runs in their place.";
    COPIES_WANTED = Gauge "tiderace_copies_wanted" [] "On how many volumes each worker's state should be: `spec.storage.copies`, and at most the number of workers. Absent without copies.";
    STANDBY_SIZE = Gauge "tiderace_standby_state_bytes" [] "Memory with the state of other workers, which this one keeps loaded to take over quickly.";
    STANDBY_LAG = Gauge "tiderace_standby_lag_checkpoints" ["worker"] "How many complete checkpoints that loaded state is behind; a takeover first reads their changes. Absent for state that is not loaded.";
    FAILOVER_AT_RISK = Gauge "tiderace_failover_at_risk" ["cause"] "1 if this worker could not take over from a lost one for lack of `memory` or of room on its `volume`, or would then have no room for new `copies`.";
    COPIES = Gauge "tiderace_copies" [] "The fewest current copies of any worker's state, counting that of the worker that runs it. Absent without copies.";
    VNODES = Gauge "tiderace_worker_vnodes" [] "State partitions (vnodes) that this worker's cores own.";
    MOVING_VNODES = Gauge "tiderace_moving_vnodes" [] "The vnodes of the job that a rescale is moving to other workers; 0 once it has a checkpoint.";
    RUN = Gauge "tiderace_run" [] "The number of the current or last run. It grows each time the workers start or resume.";
    RUNS_INTERRUPTED = Counter "tiderace_runs_interrupted_total" [] "Runs that ended because another worker failed, shut down or was unreachable.";
    RAFT_IS_LEADER = Gauge "tiderace_raft_is_leader" [] "1 if this worker is the Raft leader.";
    RAFT_HAS_LEADER = Gauge "tiderace_raft_has_leader" [] "1 if this worker knows a Raft leader. Without one, no run starts and no checkpoint completes.";
    RAFT_TERM = Gauge "tiderace_raft_term" [] "The Raft term.";
    RAFT_COMMIT_INDEX = Gauge "tiderace_raft_commit_index" [] "The index of the last Raft log entry that this worker knows to be committed.";
    RAFT_PENDING = Gauge "tiderace_raft_pending_proposals" [] "Raft proposals of this worker that are not committed yet.";
    RAFT_LEADER_CHANGES = Counter "tiderace_raft_leader_changes_total" [] "Raft leader changes seen by this worker.";
    SENT_BYTES = Counter "tiderace_network_sent_bytes_total" [] "Bytes of rows and barriers sent to other workers.";
    RECEIVED_BYTES = Counter "tiderace_network_received_bytes_total" [] "Bytes of rows and barriers received from other workers.";
    SENT_ROWS = Counter "tiderace_network_sent_rows_total" [] "Rows sent to other workers.";
    RECEIVED_ROWS = Counter "tiderace_network_received_rows_total" [] "Rows received from other workers.";
    REJECTED_CONNECTIONS = Counter "tiderace_network_rejected_connections_total" [] "Connections to the peer port that were refused for their certificate, job, deploy epoch or build, or because there were too many.";
    SQL_CONNECTIONS = Gauge "tiderace_serving_connections" [] "Open PostgreSQL connections. Only the pod that serves clients has the metrics of serving and of views.";
    RELOAD_FAILING = Gauge "tiderace_serving_reload_failing" [] "1 while the files with the roles or the certificate for clients are unusable, and the previous ones stay in use.";
    VIEW_SERVED = Gauge "tiderace_view_served" ["view"] "1 if a materialized view can be queried; 0 while it loads, or after it has exceeded its memory.";
    VIEW_ROWS = Gauge "tiderace_view_rows" ["view"] "Rows in the served copy of a view.";
    VIEW_SIZE = Gauge "tiderace_view_size_bytes" ["view"] "Size of the served copy of a view, with its indexes.";
    VIEW_DISK = Gauge "tiderace_view_disk_bytes" ["view"] "The part of the served copy of a view that is on disk.";
    READER_STALENESS = Gauge "tiderace_reader_staleness_seconds" [] "Time since a reader last had the job's latest version. Only readers have it, beside the metrics of serving and views.";
    VIEW_AGE = Gauge "tiderace_view_age_seconds" ["view"] "Time since the served copy of a view was last brought up to date.";
    VIEW_ROWS_READ = Counter "tiderace_view_rows_read_total" ["view"] "Rows that queries have read from a view in the current run.";
    VIEW_LOOKUPS = Counter "tiderace_view_lookups_total" ["view"] "Lookups by key or index in the current run.";
    MEMORY_PEAK = Gauge "tiderace_memory_peak_bytes" [] "Peak resident memory of the process.";
    MEMORY_LIMIT = Gauge "tiderace_memory_limit_bytes" [] "Memory available to the process: the lower of its cgroup limit and the machine's memory.";
    EXCEPTIONS = Counter "tiderace_exceptions_total" [] "Errors and rejected rows, as counted by `/v1/exceptions`.";
    REQUESTS = Counter "tiderace_http_requests_total" ["path", "code"] "Requests to the admin API, probes and this page, by path and status.";
    CERTIFICATES = Gauge "tiderace_certificates_loaded_timestamp_seconds" [] "When the current certificates were loaded, in Unix seconds.";
    CERTIFICATE_FAILURES = Counter "tiderace_certificate_reload_failures_total" [] "Failed attempts to reload the certificates.";
}

/// The inputs of a scrape.
pub(crate) struct Facts<'a> {
    /// The job, if there is one.
    pub host: Option<&'a Host>,
    /// Requests by path and status.
    pub requests: BTreeMap<(String, u16), u64>,
    /// Certificates, if the admin API has some.
    pub certificates: Option<CertificateCounts>,
    /// Unix milliseconds of the process's start.
    pub started_ms: i64,
}

enum Family {
    Counter(CounterVec),
    Gauge(GaugeVec),
}

/// Values of one scrape.
struct Page {
    registry: Registry,
    families: BTreeMap<&'static str, Family>,
}

impl Page {
    fn new() -> prometheus::Result<Self> {
        let registry = Registry::new();
        let mut families = BTreeMap::new();
        for spec in METRICS {
            let opts = Opts::new(spec.name, spec.help);
            let family = match spec.kind {
                MetricKind::Counter => {
                    let family = CounterVec::new(opts, spec.labels)?;
                    registry.register(Box::new(family.clone()))?;
                    Family::Counter(family)
                }
                MetricKind::Gauge => {
                    let family = GaugeVec::new(opts, spec.labels)?;
                    registry.register(Box::new(family.clone()))?;
                    Family::Gauge(family)
                }
            };
            families.insert(spec.name, family);
        }

        Ok(Self { registry, families })
    }

    fn set(&self, name: &'static str, labels: &[&str], value: f64) -> prometheus::Result<()> {
        match self.families.get(name) {
            Some(Family::Counter(family)) => family.get_metric_with_label_values(labels)?.inc_by(value.max(0.0)),
            Some(Family::Gauge(family)) => family.get_metric_with_label_values(labels)?.set(value),
            None => {}
        }
        Ok(())
    }

    /// Sets metrics without labels.
    fn set_all(&self, values: &[(&'static str, u64)]) -> prometheus::Result<()> {
        values.iter().try_for_each(|(name, value)| self.set(name, &[], *value as f64))
    }

    fn text(&self) -> prometheus::Result<String> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        String::from_utf8(text).map_err(|error| prometheus::Error::Msg(error.to_string()))
    }
}

/// Renders the metrics page.
pub(crate) fn render(facts: &Facts<'_>) -> prometheus::Result<String> {
    let page = Page::new()?;
    let version = super::admin::version_reply();
    page.set(BUILD_INFO, &[&version.version, version.commit.as_deref().unwrap_or_default()], 1.0)?;
    page.set(START_TIME, &[], facts.started_ms as f64 / 1e3)?;

    if let Some(bytes) = machine::memory_peak_bytes() {
        page.set(MEMORY_PEAK, &[], bytes as f64)?;
    }

    if let Some(bytes) = machine::memory_available_bytes() {
        page.set(MEMORY_LIMIT, &[], bytes as f64)?;
    }

    for ((path, code), count) in &facts.requests {
        page.set(REQUESTS, &[path, &code.to_string()], *count as f64)?;
    }

    if let Some(certificates) = facts.certificates {
        page.set(CERTIFICATES, &[], certificates.loaded_ms as f64 / 1e3)?;
        page.set(CERTIFICATE_FAILURES, &[], certificates.failures as f64)?;
    }

    if let Some(host) = facts.host {
        job(&page, host)?;
        serving(&page, host)?;
        if let Some(time) = host.throttled_time() {
            page.set(THROTTLED, &[], time.as_secs_f64())?;
        }
    }

    page.text()
}

const STATES: [WorkerState; 6] = [
    WorkerState::Starting,
    WorkerState::Running,
    WorkerState::Draining,
    WorkerState::Stopped,
    WorkerState::Finished,
    WorkerState::Failed,
];

fn connectors(page: &Page, silent: &[SilentSource], told: &[ConnectorReport]) -> prometheus::Result<()> {
    for silent in silent {
        page.set(HELD, &[&silent.source, silent.split.as_deref().unwrap_or_default()], silent.time.as_secs_f64())?;
    }

    for (kind, name, status) in told {
        let labels = [name.as_str(), crate::job::connector_status::kind_name(*kind)];
        page.set(WAITING, &labels, f64::from(status.waits_for.is_some()))?;
        if let Some(behind) = status.behind {
            page.set(BEHIND, &labels, behind as f64)?;
        }
    }

    Ok(())
}

fn job(page: &Page, host: &Host) -> prometheus::Result<()> {
    let moment: Moment = host.moment();
    for state in STATES {
        page.set(JOB_STATE, &[&format!("{state:?}")], if state == moment.state { 1.0 } else { 0.0 })?;
    }

    let plan_hash = moment.planned.as_ref().map_or("", |planned| planned.plan_hash.as_str());
    page.set(JOB_INFO, &[host.job(), &host.epoch().to_string(), plan_hash], 1.0)?;
    page.set(EXCEPTIONS, &[], moment.exceptions_total as f64)?;
    page.set(STANDING_STILL, &[], f64::from(host.standing_still().is_some()))?;
    page.set(MOVING_VNODES, &[], host.moving_vnodes().unwrap_or(0).into())?;

    if let Some(planned) = &moment.planned {
        page.set(CORES, &[], planned.cores as f64)?;
    }

    for (source, splits) in host.partitions() {
        page.set(PARTITIONS, &[&source], splits.len() as f64)?;
    }

    tally(page, &moment.tally)?;
    if let Some(interval) = moment.planned.as_ref().and_then(|planned| planned.checkpoint_interval) {
        checkpoints(page, host, interval, &moment.tally)?;
    }

    if let Some(group) = host.group() {
        let cores = moment.planned.as_ref().map_or(1, |planned| planned.cores);
        raft(page, group, cores)?;
        copies(page, &cluster_status(group, cores))?;
    }

    if let Some(progress) = &moment.tally.progress {
        nodes(page, progress, moment.planned.as_ref())?;
        cores(page, progress)?;
        for source in progress.sources() {
            let silent = moment.silent.iter().find(|silent| silent.source == source.name);
            page.set(SILENT, &[&source.name], silent.map_or(0.0, |silent| silent.time.as_secs_f64()))?;
        }
    }

    connectors(page, &moment.silent, &moment.connectors)?;
    for (source, slot) in &moment.slots {
        page.set(RETAINED, &[source], slot.retained_bytes as f64)?;
    }

    for table in &moment.tables {
        page.set(TABLE_STATE, &[&table.name, table.state], 1.0)?;
        page.set(TABLE_REPLACED, &[&table.name], table.replaced_values as f64)?;
    }

    for (core, queue) in moment.queues.iter().enumerate() {
        page.set(QUEUE, &[&core.to_string()], queue.used_bytes as f64)?;
        page.set(QUEUE_BUDGET, &[&core.to_string()], queue.budget_bytes as f64)?;
    }

    Ok(())
}

fn copies(page: &Page, cluster: &ClusterStatus) -> prometheus::Result<()> {
    let Some(fewest) = cluster.fewest_copies() else { return Ok(()) };
    page.set_all(&[(COPIES_WANTED, cluster.copies.into()), (COPIES, fewest.into())])
}

fn serving(page: &Page, host: &Host) -> prometheus::Result<()> {
    let Some((clients, server)) = host.clients().zip(host.server()) else { return Ok(()) };
    served(page, server.connections(), clients.is_reload_failing(), &server.views().unwrap_or_default())
}

/// The inputs of a reader's scrape.
pub struct ReaderFacts {
    pub views: Vec<ViewStatus>,
    pub connections: usize,
    pub is_reload_failing: bool,
    pub staleness: Duration,
}

pub fn render_reader(facts: &ReaderFacts) -> prometheus::Result<String> {
    let page = Page::new()?;
    page.set(READER_STALENESS, &[], facts.staleness.as_secs_f64())?;
    served(&page, facts.connections, facts.is_reload_failing, &facts.views)?;
    page.text()
}

fn served(page: &Page, connections: usize, is_reload_failing: bool, views: &[ViewStatus]) -> prometheus::Result<()> {
    page.set_all(&[(SQL_CONNECTIONS, connections as u64), (RELOAD_FAILING, is_reload_failing.into())])?;
    for view in views {
        let label = [view.name.as_str()];
        page.set(VIEW_SERVED, &label, f64::from(view.state == ViewState::Served))?;
        page.set(VIEW_ROWS, &label, view.rows as f64)?;
        page.set(VIEW_SIZE, &label, view.bytes as f64)?;
        page.set(VIEW_DISK, &label, view.disk_bytes as f64)?;
        page.set(VIEW_ROWS_READ, &label, view.rows_read as f64)?;
        page.set(VIEW_LOOKUPS, &label, view.lookups as f64)?;
        if let Some(age) = view.age {
            page.set(VIEW_AGE, &label, age.as_secs_f64())?;
        }
    }

    Ok(())
}

fn tally(page: &Page, tally: &Tally) -> prometheus::Result<()> {
    for ((node, cause), count) in &tally.passed_over {
        page.set(PASSED_OVER, &[node, cause], *count as f64)?;
    }

    page.set_all(&[
        (RUNS_INTERRUPTED, tally.interrupted_runs),
        (SENT_BYTES, tally.sent_bytes),
        (RECEIVED_BYTES, tally.received_bytes),
        (SENT_ROWS, tally.sent_rows),
        (RECEIVED_ROWS, tally.received_rows),
    ])
}

fn checkpoints(page: &Page, host: &Host, interval: Duration, tally: &Tally) -> prometheus::Result<()> {
    let checkpoints = tally.checkpoints.unwrap_or_default();
    page.set(CHECKPOINT_INTERVAL, &[], interval.as_secs_f64())?;

    if !host.has_ended() {
        let since_ms = checkpoints.last.map_or(host.started_ms(), |last| last.time_us / 1000);
        page.set(CHECKPOINT_AGE, &[], (now_ms() - since_ms).max(0) as f64 / 1e3)?;
    }

    if let Some(last) = checkpoints.last {
        page.set(CHECKPOINT_TIME, &[], last.time_us as f64 / 1e6)?;
        page.set(CHECKPOINT_DURATION, &[], last.duration.as_secs_f64())?;
        page.set_all(&[(CHECKPOINT_VERSION, last.version), (CHECKPOINT_SIZE, last.bytes), (CHECKPOINT_STATE, last.state_bytes)])?;
        page.set(RESCALE_REWRITES, &[], f64::from(u8::from(last.is_rewritten_by_rescale)))?;
    }

    page.set_all(&[(CHECKPOINTS_COMPLETED, checkpoints.completed), (CHECKPOINTS_FAILED, checkpoints.failed)])
}

fn raft(page: &Page, group: &Group, cores: usize) -> prometheus::Result<()> {
    let status = group.status();
    let state = group.state();
    for (worker, lag) in group.standby_lag() {
        page.set(STANDBY_LAG, &[&worker.to_string()], lag as f64)?;
    }
    for cause in Shortage::ALL.into_iter().filter(|_| group.has_failover()) {
        page.set(FAILOVER_AT_RISK, &[cause.name()], f64::from(group.shortage() == Some(cause)))?;
    }

    page.set_all(&[
        (WORKERS, group.workers as u64),
        (WORKERS_MISSING, status.peers.iter().filter(|peer| !peer.reachable).count() as u64),
        (STANDBY_SIZE, group.standby_bytes() as u64),
        (HOSTED_WORKERS, group.taken_over().len() as u64),
        (VNODES, vnodes(&state, group.ordinal, cores).into()),
        (RUN, state.run),
        (RAFT_IS_LEADER, (status.leader == Some(group.ordinal)).into()),
        (RAFT_HAS_LEADER, status.leader.is_some().into()),
        (RAFT_TERM, status.term),
        (RAFT_COMMIT_INDEX, status.commit_index),
        (RAFT_PENDING, status.pending_proposals as u64),
        (RAFT_LEADER_CHANGES, status.leader_changes),
        (REJECTED_CONNECTIONS, status.rejected_connections),
    ])
}

fn nodes(page: &Page, progress: &JobProgress, planned: Option<&Planned>) -> prometheus::Result<()> {
    page.set(JOB_UPTIME, &[], progress.elapsed.as_secs_f64())?;
    page.set(EPOCHS, &[], progress.epoch.0 as f64)?;

    let is_kept = |node: &str, kept| planned.is_some_and(|p| p.kept.contains(&(node.to_owned(), kept)));
    for node in &progress.nodes {
        let name = node.name.as_str();
        let kind = match node.kind {
            NodeKind::Source => "source",
            NodeKind::Operator => "operator",
            NodeKind::Sink => "sink",
        };

        let labels = [name, kind];
        match node.kind {
            NodeKind::Source => {
                page.set(ROWS_IN, &[name], node.rows_in as f64)?;
                page.set(BYTES_IN, &[name], node.bytes_in as f64)?;
                page.set(SPLITS_OPENED, &[name], node.splits_opened as f64)?;
                page.set(SPLITS_FINISHED, &[name], node.splits_finished as f64)?;
                page.set(SOURCE_ENDED, &[name], f64::from(u8::from(node.ended)))?;
            }
            NodeKind::Sink => {
                page.set(ROWS_OUT, &[name], node.rows_out as f64)?;
                page.set(BYTES_OUT, &[name], node.bytes_out as f64)?;
            }
            NodeKind::Operator => {}
        }

        page.set(NODE_ROWS_IN, &labels, node.rows_in as f64)?;
        page.set(NODE_ROWS_OUT, &labels, node.rows_out as f64)?;
        page.set(NODE_STATE, &labels, node.state_bytes as f64)?;
        page.set(NODE_QUEUED, &labels, node.queued_bytes as f64)?;
        page.set(NODE_OUTBOUND, &labels, node.outbound_bytes as f64)?;
        if let Some(us) = watermark_us(node.watermark.0) {
            page.set(WATERMARK, &labels, us as f64 / 1e6)?;
        }

        if let Some(lookups) = node.lookups {
            page.set(LOOKUPS, &[name, "hit"], lookups.hits as f64)?;
            page.set(LOOKUPS, &[name, "miss"], lookups.misses as f64)?;
        }

        if let Some(us) = node.lag_us {
            page.set(LAG, &labels, us as f64 / 1e6)?;
        }

        // Exported from the first scrape, so that a rate over it is always defined.
        if node.kind == NodeKind::Operator || node.late_rows > 0 {
            let name_of = if is_kept(name, Kept::Late) { ROWS_KEPT_ASIDE } else { ROWS_DROPPED };
            page.set(name_of, &[name, "late"], node.late_rows as f64)?;
        }

        for (code, rows) in node.rejected.iter().filter(|(code, rows)| *code != Code::LateRow && *rows > 0) {
            let name_of = if is_kept(name, Kept::Rejected) { ROWS_KEPT_ASIDE } else { ROWS_DROPPED };
            page.set(name_of, &[name, &code.to_string()], *rows as f64)?;
        }
    }

    Ok(())
}

fn cores(page: &Page, progress: &JobProgress) -> prometheus::Result<()> {
    for (number, core) in progress.cores.iter().enumerate() {
        let number = number.to_string();
        let label = [number.as_str()];
        page.set(CORE_BUSY, &label, core.busy.as_secs_f64())?;
        page.set(CORE_IDLE, &label, core.idle.as_secs_f64())?;
        page.set(CORE_TURN, &label, core.longest_turn.as_secs_f64())?;
        page.set(STATE, &label, core.state_bytes as f64)?;
        page.set(STATE_BUDGET, &label, core.budget_bytes as f64)?;

        if let Some(io) = &core.state_io {
            page.set(IO_BACKEND, &[number.as_str(), io.backend.name()], 1.0)?;
            page.set(STATE_RELIEF, &label, f64::from(io.relief_permille) / 1000.0)?;
            page.set(STATE_WRITTEN, &label, io.bytes_written as f64)?;
            page.set(STATE_PAGES_WRITTEN, &label, io.pages_written as f64)?;
            page.set(STATE_PAGES_READ, &label, io.pages_read as f64)?;
            page.set(STATE_PAGES_AWAITED, &label, io.pages_waited_for as f64)?;
        }
    }

    Ok(())
}

/// The reference page's table.
#[must_use]
pub fn metrics_markdown() -> String {
    let mut text = String::from("| metric | type | labels | |\n|---|---|---|---|\n");
    for spec in METRICS {
        let kind = match spec.kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
        };
        let labels: Vec<_> = spec.labels.iter().map(|label| format!("`{label}`")).collect();
        let _infallible = writeln!(text, "| `{}` | {kind} | {} | {} |", spec.name, labels.join(", "), spec.help);
    }

    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn names_follow_the_rules_of_prometheus() {
        let mut names: Vec<_> = METRICS.iter().map(|spec| spec.name).collect();
        for spec in METRICS {
            assert!(spec.name.starts_with("tiderace_"), "{}", spec.name);
            assert!(!spec.name.starts_with("tiderace_operator_"), "{}: the operator's", spec.name);
            assert_eq!(spec.name.ends_with("_total"), spec.kind == MetricKind::Counter, "{}", spec.name);
            assert!(spec.help.ends_with('.'), "{}", spec.name);
        }

        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), METRICS.len());
    }

    #[test]
    fn connectors_tell_their_lag_their_waits_and_the_partition_that_holds_the_watermark() {
        use tiderace_engine::connect::ConnectorStatus;

        let core = tiderace_engine::ids::CoreId(0);
        let time = std::time::Duration::from_secs(12);
        let silent = SilentSource::new("t", Some("orders/7".to_owned()), core, time, tiderace_engine::operators::Watermark::MIN);
        let source = ConnectorStatus { behind: Some(41), waits_for: None, counts: Vec::new() };
        let sink = ConnectorStatus { waits_for: Some("a broker".to_owned()), ..ConnectorStatus::default() };
        let page = Page::new().unwrap();
        connectors(&page, &[silent], &[(NodeKind::Source, "t".to_owned(), source), (NodeKind::Sink, "o".to_owned(), sink)])
            .unwrap();

        let passed_over = BTreeMap::from([(("t".to_owned(), "tombstone"), 3)]);
        tally(&page, &Tally { passed_over, ..Tally::default() }).unwrap();

        let wanted = [
            r#"tiderace_connector_behind_records{kind="source",node="t"} 41"#,
            r#"tiderace_connector_passed_over_total{cause="tombstone",node="t"} 3"#,
            r#"tiderace_connector_waiting{kind="sink",node="o"} 1"#,
            r#"tiderace_connector_waiting{kind="source",node="t"} 0"#,
            r#"tiderace_watermark_held_seconds{source="t",split="orders/7"} 12"#,
        ];

        let text = page.text().unwrap();
        assert_eq!(text.lines().filter(|line| !line.starts_with('#') && line.contains('{')).collect::<Vec<_>>(), wanted);
    }

    #[test]
    fn the_state_with_the_fewest_copies_counts() {
        use serde_json::json;

        let shown = |wanted: u32, last: serde_json::Value| {
            let workers = json!([{"ordinal": 0, "standbys": [1, 2]}, {"ordinal": 1, "standbys": [0, 2]}, last]);
            let page = Page::new().unwrap();
            copies(&page, &serde_json::from_value(json!({"copies": wanted, "workers": workers})).unwrap()).unwrap();
            page.text().unwrap().lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join(", ")
        };

        for (last, fewest) in [
            (json!({"ordinal": 2, "standbys": [0, 1]}), 3),
            (json!({"ordinal": 2}), 1),
            (json!({"ordinal": 2, "standbys": [0, 1], "missingSinceMs": 5}), 2),
            (json!({"ordinal": 2, "standbys": [0, 1], "missingSinceMs": 5, "hostedBy": 0}), 2),
            (json!({"ordinal": 2, "standbys": [1], "missingSinceMs": 5, "hostedBy": 0}), 2),
            (json!({"ordinal": 2, "missingSinceMs": 5}), 0),
        ] {
            assert_eq!(shown(3, last), format!("tiderace_copies {fewest}, tiderace_copies_wanted 3"));
        }

        assert_eq!(shown(0, json!({"ordinal": 2})), "");
    }

    #[test]
    fn a_process_without_a_job_still_tells_what_it_is() {
        let requests = BTreeMap::from([(("/v1/plan:check".to_owned(), 200), 3)]);
        let facts = Facts { host: None, requests, certificates: None, started_ms: 1500 };
        let text = render(&facts).unwrap();
        assert!(text.contains("tiderace_http_requests_total{code=\"200\",path=\"/v1/plan:check\"} 3\n"), "{text}");
        assert!(text.contains("tiderace_start_time_seconds 1.5\n") && text.contains("tiderace_build_info{"), "{text}");
        assert!(!text.contains("tiderace_job_state"), "{text}");
    }
}

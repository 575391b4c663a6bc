//! A sink's row in the commit table: the last checkpoint whose rows the database has, and the process that may add the next.

use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connect::exactly_once::{self, History, Record, Rival, Stage, Verdict};
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::refusals::Refused;
use tiderace_connect::connect::{RunCheckpoints, SinkCapabilities};

use super::block::Target;
use super::fence::EVICT_AFTER;
use super::ordered::Stages;
use super::refusals::{Handling, is_of_row};
use super::stamps::may_have_rows;
use crate::catalog::full_name;
use crate::connection::{Connection, literal, parsed, refusal};
use crate::fault::{Fault, PgResult, TICK};
use crate::server::Server;

/// A commit that the server has confirmed must outlive its crash, as the outbox is removed then.
pub const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; \
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

/// An owner's bits from this one up hold the run of a job with several workers.
const RUN_SHIFT: u32 = 32;
/// How long a start tries to end an earlier run's commit. It then waits for the lock, and says who holds it.
const EVICT_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Ledger {
    pub outbox: Outbox,
    table: String,
    /// Job and sink, as literals.
    id: String,
    /// Its low bits grow with each claim.
    owner: u64,
    /// The checkpoint that the run resumes from.
    resumed: u64,
}

/// The name of the commit table, and whether it exists.
fn find_commit_table(connection: &mut Connection, given: Option<&str>, target: &str) -> PgResult<(String, bool)> {
    let table: String = connection.value(&match given {
        Some(name) => format!("SELECT string_agg(quote_ident(part), '.') FROM unnest(parse_ident({})) part", literal(name)),
        None => format!(
            "SELECT relnamespace::regnamespace || '.tiderace_commits' FROM pg_class WHERE oid = {}::regclass",
            literal(target)
        ),
    })?;

    let exists = !connection.value::<String>(&format!("SELECT to_regclass({})", literal(&table)))?.is_empty();
    Ok((table, exists))
}

/// The last checkpoint of a job's sink whose rows the database has; `None` without a row. Changes nothing.
pub fn last_commit(
    connection: &mut Connection,
    given: Option<&str>,
    target: &str,
    job: &str,
    sink: &str,
) -> PgResult<Option<u64>> {
    let (table, true) = find_commit_table(connection, given, target)? else { return Ok(None) };
    let query = format!("SELECT checkpoint FROM {table} WHERE (job, sink) = ({}, {})", literal(job), literal(sink));
    connection.rows::<1>(&query)?.pop().map(|[checkpoint]| parsed(&checkpoint)).transpose()
}

/// The full name of the commit table, which is created if it is missing.
pub fn commit_table(connection: &mut Connection, given: Option<&str>, target: &str) -> PgResult<String> {
    let (table, exists) = find_commit_table(connection, given, target)?;
    if !exists {
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {table} (job text, sink text, checkpoint bigint NOT NULL, owner bigint NOT NULL, PRIMARY KEY (job, sink))"
        );

        // Of two jobs that create it at once, one would fail.
        match connection.execute(&format!("SELECT pg_advisory_xact_lock(hashtext('tiderace_commits')); {create}")) {
            Err(fault) if fault.has_state("42501") => {
                let error = Diagnostic::new(
                    Code::DatabaseRefused,
                    format!("permission denied to create table {table}, which exactly-once delivery requires"),
                );
                return Err(error.hint(format!("run {create}, and grant SELECT, INSERT, UPDATE on it")).into());
            }
            other => other?,
        }
    }

    full_name(connection, &table)
}

/// Ends the commit of a process that is paused or cut off, which would hold its locks for ever. This run repeats it.
pub fn evict(
    connection: &mut Connection,
    table: &str,
    sink: &str,
    checkpoints: &RunCheckpoints,
    run: Option<u64>,
) -> PgResult<()> {
    let job = literal(&checkpoints.job);
    let sink = literal(sink);
    let resumed = checkpoints.version;
    let began = Instant::now();
    let is_not_later = run.map_or_else(|| "true".to_owned(), |run| format!("owner >> {RUN_SHIFT} <= {run}"));

    // A row's `xmax` names the transaction that has locked it.
    let terminate = format!(
        "SELECT CASE WHEN xact_start < now() - interval '{EVICT_AFTER}' THEN pg_terminate_backend(pid) END \
         FROM {table} AS ledger JOIN pg_stat_activity ON backend_xid = ledger.xmax \
         WHERE (job, sink) = ({job}, {sink}) AND checkpoint <= {resumed} AND {is_not_later} \
           AND (usename, application_name) = (session_user, current_setting('application_name'))"
    );

    while began.elapsed() < EVICT_TIMEOUT {
        let mut is_locked = false;
        refusal(connection, |connection| connection.rows::<1>(&terminate).map(|rows| is_locked = !rows.is_empty()))?;
        if !is_locked {
            break;
        }
        std::thread::sleep(TICK);
    }

    Ok(())
}

/// Lets a sink that is about to replace its rows go on in a database that has lost its commits.
pub fn forgive_losses(connection: &mut Connection, table: &str, sink: &str, checkpoints: &RunCheckpoints) -> PgResult<()> {
    let job = literal(&checkpoints.job);
    let sink = literal(sink);
    let sent = Outbox::open(&checkpoints.folder)?.sent()?;

    // Reads first, so as not to wait for the lock of a run that has yet to be evicted.
    connection.execute(&format!(
        "INSERT INTO {table} AS ledger SELECT {job}, {sink}, {sent}, 0 \
           WHERE NOT EXISTS (SELECT FROM {table} WHERE (job, sink) = ({job}, {sink}) AND checkpoint >= {sent}) \
         ON CONFLICT (job, sink) DO UPDATE SET checkpoint = greatest(ledger.checkpoint, {sent})"
    ))
}

impl Ledger {
    /// Fences all earlier processes of the job. The row's lock makes this wait for their in-flight commits, or end them.
    ///
    /// `run` is the number that several workers have agreed on; a lower run then gives up. Without one the last claim wins, as it does
    /// if the target [is new](tiderace_connect::connect::JobRun::is_new_target) to this volume.
    pub fn claim(
        connection: &mut Connection,
        table: &str,
        sink: &str,
        checkpoints: &RunCheckpoints,
        run: Option<u64>,
        is_new: bool,
    ) -> PgResult<Self> {
        let id = format!("{}, {}", literal(&checkpoints.job), literal(sink));
        let outbox = Outbox::open(&checkpoints.folder)?;
        let resumed = checkpoints.version;
        let sent = outbox.sent()?.min(resumed);
        let mut this = Self { outbox, table: table.to_owned(), id: id.clone(), owner: 0, resumed };
        evict(connection, table, sink, checkpoints, run.filter(|_| !is_new))?;

        // A dead-letter table may be added to a job that has checkpoints.
        if sent == 0 || is_new {
            connection.execute(&format!("INSERT INTO {table} VALUES ({id}, {sent}, 0) ON CONFLICT DO NOTHING"))?;
        }
        connection.execute(BEGIN)?;

        let later_run = |owner: u64| {
            let other = owner >> RUN_SHIFT;
            run.filter(|run| !is_new && *run < other).map(|_| Rival::Run(other))
        };
        let (_, owner) = this.lock(connection, resumed, later_run)?;

        this.owner = (run.unwrap_or(0) << RUN_SHIFT) | ((owner + 1) % (1 << RUN_SHIFT));
        connection.execute(&format!("UPDATE {table} SET owner = {} WHERE (job, sink) = ({id}); COMMIT", this.owner))?;
        Ok(this)
    }

    /// Locks the row, and returns the verdict on checkpoint `version` and the row's owner. `rival` judges that owner.
    fn lock(&self, connection: &mut Connection, version: u64, rival: impl Fn(u64) -> Option<Rival>) -> PgResult<(Verdict, u64)> {
        let Self { table, id, .. } = self;
        let query = format!("SELECT checkpoint, owner FROM {table} WHERE (job, sink) = ({id}) FOR UPDATE");
        let (record, owner) = match connection.rows(&query)?.pop() {
            Some([checkpoint, owner]) => {
                let owner = parsed(&owner)?;
                (Some(Record { rival: rival(owner), ..Record::at(parsed(&checkpoint)?) }), owner)
            }
            None => (None, 0),
        };

        // A start repeats the last two commits, so the database may have the one after this. A start also adds a row that may be
        // missing, before it locks it.
        let history = History { sent: self.outbox.sent()?, newest: version.max(self.resumed), stage: Stage::Claimed };
        match exactly_once::decide(record, history, version) {
            Ok(verdict) => Ok((verdict, owner)),
            Err(refusal) => Err(refusal.diagnose(Code::CommitMismatch, format_args!("the row ({id}) of {table}")).into()),
        }
    }

    fn each_block(&self, pieces: &[String], mut each: impl FnMut(&[u8]) -> PgResult<()>) -> PgResult<()> {
        let mut applied = Ok(());
        let read = self.outbox.read(pieces, &mut |bytes: &[u8]| {
            if !bytes.is_empty() {
                applied = each(bytes);
            }
            if applied.is_ok() { Ok(()) } else { Err(Diagnostic::new(Code::Internal, "a batch of rows was not written")) }
        });

        applied?;
        Ok(read?)
    }
}

/// One sink's rows of a checkpoint.
pub struct Load<'a> {
    pub ledger: &'a Ledger,
    pub target: &'a Target,
    pub refusals: &'a Handling,
    pub pieces: &'a [String],
    /// The statement that [stamps](super::stamps) the target, if the rows are updates.
    pub stamp: Option<String>,
}

impl<'a> Load<'a> {
    /// An empty table has nothing to reconcile, so its rows need not be staged.
    fn may_delete_other_keys(&self, connection: &mut Connection) -> PgResult<bool> {
        let replaces_by_key = SinkCapabilities::is_replacement(self.pieces) && !self.target.key.is_empty();
        Ok(replaces_by_key && may_have_rows(connection, &self.target.table)?)
    }

    fn empty_if_replaced(&self, connection: &mut Connection) -> PgResult<()> {
        let replaces_all = SinkCapabilities::is_replacement(self.pieces) && self.target.key.is_empty();
        if replaces_all { connection.execute(&format!("DELETE FROM {}", self.target.table)) } else { Ok(()) }
    }

    fn write(&self, connection: &mut Connection, refused: &mut Refused) -> PgResult<()> {
        self.empty_if_replaced(connection)?;
        self.ledger.each_block(self.pieces, |bytes| Ok(refused.append(self.refusals.apply(connection, bytes)?)?))
    }

    /// `number` is the load's among those of `stages`.
    fn stage(&self, connection: &mut Connection, stages: &mut Stages<'a>, number: usize, has_other_keys: bool) -> PgResult<()> {
        self.empty_if_replaced(connection)?;
        self.ledger.each_block(self.pieces, |bytes| stages.add(connection, number, self.refusals, bytes))?;
        if has_other_keys { stages.delete_other_rows(connection, number, self.refusals, self.target) } else { Ok(()) }
    }
}

/// The loads of one table, or of tables that foreign keys link.
pub struct LoadSet<'a> {
    pub server: &'a Server,
    pub loads: Vec<Load<'a>>,
    /// See [`super::ordered`].
    pub is_ordered: bool,
}

impl LoadSet<'_> {
    /// Applies the loads, inside a transaction. Appends the refused rows of each to `outcomes`, or `None` if the database has it.
    fn apply(&self, connection: &mut Connection, version: u64, outcomes: &mut Vec<Option<Refused>>) -> PgResult<()> {
        connection.execute(&self.server.set_search_path())?;
        let mut stages = Stages::default();
        let have_other_keys =
            self.loads.iter().map(|load| load.may_delete_other_keys(connection)).collect::<PgResult<Vec<_>>>()?;
        let is_ordered = self.is_ordered || have_other_keys.contains(&true);

        for (load, has_other_keys) in self.loads.iter().zip(have_other_keys) {
            let Load { ledger, refusals, stamp, .. } = load;
            let (verdict, _) = ledger.lock(connection, version, |owner| (owner != ledger.owner).then_some(Rival::Process))?;
            if verdict == Verdict::Skip {
                outcomes.push(None);
                continue;
            }

            if let Some(stamp) = stamp {
                connection.execute(stamp)?;
            }

            let mut refused = Refused::new(refusals.rule.policy);
            let sent = match is_ordered {
                true => load.stage(connection, &mut stages, outcomes.len(), has_other_keys),
                false => load.write(connection, &mut refused),
            };
            sent.inspect_err(|fault| refusals.note_fault(fault))?;
            outcomes.push(Some(refused));

            let Ledger { table, id, .. } = ledger;
            connection.execute(&format!("UPDATE {table} SET checkpoint = {version} WHERE (job, sink) = ({id})"))?;
        }

        for (at, rows) in stages.apply(connection)? {
            outcomes[at].get_or_insert_default().append(rows)?;
        }
        Ok(())
    }
}

/// Applies a checkpoint's rows in one transaction, unless the database has them; returns those of each load that it refused.
pub fn commit(connection: &mut Connection, version: u64, sets: &[LoadSet<'_>]) -> PgResult<Vec<Refused>> {
    let loads = || sets.iter().flat_map(|set| &set.loads);
    let mut outcomes = Vec::new();
    connection.execute(BEGIN)?;
    for set in sets {
        set.apply(connection, version, &mut outcomes)?;
    }

    for (load, refused) in loads().zip(&outcomes) {
        refused.as_ref().map_or(Ok(()), |refused| load.refusals.rule.store(&load.pieces.concat(), refused))?;
    }

    let committed = connection.execute("COMMIT");
    if matches!(&committed, Err(Fault::Refused { state, message }) if is_of_row(state, message)) {
        // The commit's own error stands, whatever the search ends with.
        drop(find_deferred_violation(connection, version, sets));
    }
    committed?;

    for load in loads() {
        load.ledger.outbox.note_sent(version, load.pieces)?;
    }
    Ok(outcomes.into_iter().map(Option::unwrap_or_default).collect())
}

/// A deferred constraint fails the commit, which names no sink. So the set that violates one is applied again with immediate
/// constraints, and its sink reports the refusal. None of these transactions is committed.
fn find_deferred_violation(connection: &mut Connection, version: u64, sets: &[LoadSet<'_>]) -> PgResult<()> {
    const CHECK: &str = "SET CONSTRAINTS ALL IMMEDIATE";

    connection.until(b'Z')?;
    for set in sets {
        connection.execute(BEGIN)?;
        set.apply(connection, version, &mut Vec::new())?;
        if refusal(connection, |connection| connection.execute(CHECK))?.is_some() {
            connection.execute(&format!("{BEGIN}; {CHECK}"))?;
            return set.apply(connection, version, &mut Vec::new());
        }
        connection.execute("ROLLBACK")?;
    }
    Ok(())
}

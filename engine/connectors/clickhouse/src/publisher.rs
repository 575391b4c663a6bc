//! Inserts a sink's blocks, each once. Every try starts from the commit record, so a retry and a restart take the same path.

use std::cmp::Ordering;
use std::sync::{Arc, Mutex};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::exactly_once::{self, History, Record, Refusal, Rival, Stage, Verdict};
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::refusals::Refused;
use tiderace_connect::connect::{ACCEPT_LOSS, JobRun, RunCheckpoints, WriteStamp, offline};
use tiderace_http::client::{Attempt, Fault};
use tiderace_http::delivery::open_outbox;
use twox_hash::XxHash3_64;
use uuid::Uuid;

use crate::block::{self, Block, Deletes, Joiner};
use crate::client::Client;
use crate::commits::{self, Commit, Position};
use crate::options::{ON_UNKNOWN, Settings};
use crate::sending::Sending;
use crate::table::{Binding, Mode, Table};
use crate::views;
use crate::window::Window;

/// The sink adds to the highest version that it finds, which must leave room for that.
const FOUND_VERSION_MAX: u64 = u64::MAX - (1 << 60);

pub(crate) struct Publisher {
    pub(crate) client: Client,
    /// As of the start, for the writers.
    pub(crate) bindings: Arc<[Binding]>,
    pub(crate) outbox: Option<Outbox>,
    job: String,
    /// Without checkpoints, each block counts as one.
    sent_blocks: Mutex<u64>,
}

/// The rows of one checkpoint.
struct Output<'a> {
    job: &'a str,
    checkpoint: u64,
    id: u64,
    /// The last checkpoint whose rows can't be sent again.
    sent: u64,
    /// The last checkpoint that this job may have begun to send.
    newest: u64,
    stamp: Option<WriteStamp>,
}

impl Publisher {
    /// Tries once, as a run can't be stopped yet.
    pub(crate) fn start(settings: &Arc<Settings>, run: &JobRun) -> Attempt<Self> {
        let client = Client::new(settings, run)?;
        let table = Table::describe(&client)?;

        if settings.key.is_empty() {
            for hazard in views::check(&client)?.hazards {
                tracing::warn!(
                    "{hazard}, so a retry would repeat rows there; the job stops instead if an insert is not confirmed"
                );
            }
        }

        let this = Self {
            client,
            bindings: table.columns.bind(settings, &settings.schema)?.into(),
            outbox: run.checkpoints.as_ref().map(open_outbox).transpose()?,
            job: run.checkpoints.as_ref().map_or_else(|| Uuid::new_v4().to_string(), |checkpoints| checkpoints.job.clone()),
            sent_blocks: Mutex::new(0),
        };
        commits::create(&this.client, table.is_replicated)?;

        let found = Commit::read(&this.client, &this.job)?;
        let sent = this.outbox.as_ref().map_or(Ok(0), Outbox::sent)?;
        let history = History { sent, newest: this.first_checkpoint(), stage: Stage::at_start(run) };
        let decision = exactly_once::decide(found.as_ref().map(|commit| commit.position.record()), history, history.newest);

        // An old copy is older than the table's updates too, and a loss is accepted only by a start that passes.
        if !matches!(decision, Err(Refusal::OldCopy { .. })) {
            this.check_history(&table)?;
        }
        this.continue_from(&table, &this.job, found, sent, decision.err())?;

        offline::remember(run, &table.columns)?;
        Ok(this)
    }

    fn first_checkpoint(&self) -> u64 {
        self.client.run.checkpoints.as_ref().map_or(0, |checkpoints| checkpoints.version)
    }

    /// Refuses a state that is older than the table's updates: a replay doesn't rewrite a key whose changes cancel out.
    fn check_history(&self, table: &Table) -> Attempt<()> {
        let Client { settings, run, .. } = &self.client;
        let Some(history) = run.write_history().filter(|_| settings.is_fenced && !settings.key.is_empty()) else { return Ok(()) };

        let mut is_stamped = false;
        for lineage in history.jobs() {
            for stamp in commits::stamps(&self.client, lineage)? {
                history.check(lineage, stamp, &settings.target())?;
                is_stamped = true;
            }
        }

        if !is_stamped && run.has_updates() && !table.is_empty {
            history.check_unstamped(&settings.target())?;
        }

        Ok(())
    }

    /// For a job without checkpoints.
    pub(crate) fn publish_block(&self, block: &Block) -> Result<Refused> {
        let mut sent = lock(&self.sent_blocks);
        let output = Output { job: &self.job, checkpoint: *sent + 1, id: 0, sent: *sent, newest: *sent + 1, stamp: None };
        let refused = self.insert(&output, 0, block)?;
        self.complete(&output)?;
        *sent += 1;
        Ok(refused)
    }

    pub(crate) fn publish_checkpoint(&self, version: u64, pieces: &[String]) -> Result<()> {
        let Some(outbox) = &self.outbox else { return Outbox::refuse_unsent(pieces) };
        let run = &self.client.run;
        let stamp = run.write_history().filter(|_| run.has_updates()).map(|history| history.published(version));
        self.publish(outbox, &self.job, [version, version.max(self.first_checkpoint())], pieces, stamp)
    }

    /// Publishes what another revision has left for the same table. Other rows stay, and the runtime reports them.
    pub(crate) fn publish_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        if Outbox::records_in(&earlier.folder, pieces) == 0 {
            return Ok(());
        }

        let Client { settings, run, .. } = &self.client;
        let outbox = Outbox::open(&earlier.folder)?;
        let Some(commit) = self.client.persist(|| Commit::read(&self.client, &earlier.job))? else { return Ok(()) };
        if commit.position >= Position::after(earlier.version) {
            return outbox.note_sent(earlier.version, pieces);
        }

        let signature = block::signature(settings);
        let mut is_ours = commit.position >= Position::after(outbox.sent()?);
        outbox.read(pieces, &mut |record| {
            is_ours &= record.starts_with(&signature);
            Ok(())
        })?;
        if !is_ours {
            return Ok(());
        }

        let history = run.write_history().filter(|_| run.has_updates() && settings.is_fenced);
        let stamp = history.map(|history| history.left_by(&earlier.job, &settings.target())).transpose()?;
        self.publish(&outbox, &earlier.job, [earlier.version; 2], pieces, stamp)
    }

    fn publish(
        &self,
        outbox: &Outbox,
        job: &str,
        [checkpoint, newest]: [u64; 2],
        pieces: &[String],
        stamp: Option<WriteStamp>,
    ) -> Result<()> {
        // Pieces have random names.
        let output =
            Output { job, checkpoint, id: XxHash3_64::oneshot(pieces.concat().as_bytes()), sent: outbox.sent()?, newest, stamp };
        if output.sent < checkpoint {
            let mut joiner = Joiner::new(&self.client.settings);
            let mut inserts = 0;
            let mut send = |block: Option<Block>| {
                let Some(block) = block else { return Ok(()) };
                inserts += 1;
                self.insert(&output, inserts, &block).map(drop)
            };
            outbox.read(pieces, &mut |record| send(joiner.push(record)?))?;
            send(joiner.take()?)?;
            self.complete(&output)?;
        }

        outbox.note_sent(checkpoint, pieces)
    }

    fn insert(&self, output: &Output<'_>, number: u64, block: &Block) -> Result<Refused> {
        let client = &self.client;
        let rows = block.rows.num_rows() as u64;
        let position = Position::of_insert(output.checkpoint, number)
            .ok_or_else(|| Diagnostic::internal("a checkpoint has too many inserts"))?;

        // A try that finds the insert done doesn't find its refused rows again.
        let mut refused = Refused::default();
        client.persist(|| {
            // The time is read before the record, so a paused process can't get versions above its successor's later inserts.
            let table = Table::describe(client)?;
            let (mut commit, _) = self.own_commit(&table, output)?;
            let window = table.window();
            let is_new = match (commit.position.cmp(&position), window) {
                (Ordering::Greater, _) => return Ok(()),
                (Ordering::Equal, Some(window)) if !self.should_repeat(&table, window, &commit, rows)? => return Ok(()),
                (order, _) => order.is_lt(),
            };

            if is_new {
                let next_version = commit.next_version.max(table.now_ns) + rows;
                let parts = window.map_or(Ok(0), |window| window.inserted_parts(client))?;
                let stamp = output.stamp.max(WriteStamp::parse(&commit.stamp)).map(|stamp| stamp.to_string()).unwrap_or_default();
                commit = Commit { position, output: output.id, begun_ns: table.now_ns, parts, next_version, stamp, ..commit };
            }

            let token = format!("tiderace-{}-{}-{:x}-{number}", output.job, output.checkpoint, output.id);
            let sending =
                Sending { client, table: &table, block, first_version: commit.next_version.saturating_sub(rows), token };
            let blank = sending.encode_all(Deletes::Blank)?;
            if is_new {
                commit.write(client)?;
            }

            match sending.send(blank, block.has_deletes().then_some(|| sending.encode_all(Deletes::WithValues))) {
                Err(Fault::Failed(error)) if client.settings.refusals.policy.is_lenient() => {
                    sending.send_accepted(error, self.outbox.is_some(), &mut refused)
                }
                Err(Fault::Failed(error)) => {
                    sending.note_cause(&error);
                    Err(error.into())
                }
                sent => sent,
            }
        })?;

        client.settings.progress.note_sent(rows);
        client.settings.refusals.note(&refused);
        Ok(refused)
    }

    fn complete(&self, output: &Output<'_>) -> Result<()> {
        self.client.persist(|| {
            let table = Table::describe(&self.client)?;
            let (commit, Verdict::Apply) = self.own_commit(&table, output)? else { return Ok(()) };
            let position = Position::after(output.checkpoint);
            let table_id = if matches!(table.mode, Mode::Upsert { .. }) { table.id } else { String::new() };
            Commit { position, output: output.id, table_id, ..commit }.write(&self.client)
        })
    }

    /// Whether to send an append again that may be in the table. That is safe while the table would still know its token,
    /// and so would the tables that its views fill.
    fn should_repeat(&self, table: &Table, window: &Window, commit: &Commit, rows: u64) -> Attempt<bool> {
        let settings = &self.client.settings;
        let new_parts = window.inserted_parts(&self.client)?.abs_diff(commit.parts);
        let age_s = (table.now_ns.saturating_sub(commit.begun_ns) / 1_000_000_000).saturating_add(settings.timeout.as_secs());
        if new_parts == 0 && window.counts_all_parts {
            return Ok(true);
        }

        let obstacle = if new_parts <= window.parts && window.seconds.is_none_or(|seconds| age_s < seconds) {
            views::check(&self.client)?.hazards.pop().map(|hazard| format!("and a retry could repeat them: {hazard}"))
        } else {
            Some("whose deduplication window has passed".to_owned())
        };
        let Some(obstacle) = obstacle else { return Ok(true) };
        settings.resends_unknown.ok_or_else(|| {
            let checkpoint = commit.position.checkpoint();
            let target = settings.target();
            let message = format!("{rows} rows of checkpoint {checkpoint} may or may not be in {target}, {obstacle}");
            let hint = format!("look for them in the table, then start once with '{ON_UNKNOWN}' = 'was-sent' or 'send-again'");
            Diagnostic::new(Code::UnknownCommit, message).hint(hint).into()
        })
    }

    /// The record to continue from, and the verdict on the output. Fails if another process has published for the job.
    fn own_commit(&self, table: &Table, output: &Output<'_>) -> Attempt<(Commit, Verdict)> {
        let found = Commit::read(&self.client, output.job)?;
        let record = found.as_ref().map(|commit| {
            let record = commit.position.record();
            let has_other_rows = match record.begun.cmp(&output.checkpoint) {
                Ordering::Equal => commit.output != output.id,
                // Half of a commit that this job has completed is a loss.
                Ordering::Less => record.begun > record.complete.max(output.sent),
                Ordering::Greater => false,
            };
            Record { rival: has_other_rows.then_some(Rival::Copy), ..record }
        });

        let history = History { sent: output.sent, newest: output.newest, stage: Stage::Unclaimed };
        let decision = exactly_once::decide(record, history, output.checkpoint);
        let commit = self.continue_from(table, output.job, found, output.sent, decision.err())?;
        Ok((commit, decision.unwrap_or(Verdict::Apply)))
    }

    /// The record to continue from, which is written if there is none. Fails with the refusal, unless that is an accepted loss.
    fn continue_from(
        &self,
        table: &Table,
        job: &str,
        found: Option<Commit>,
        sent: u64,
        refusal: Option<Refusal>,
    ) -> Attempt<Commit> {
        let target = self.client.settings.target();
        if let Some(refusal) = refusal {
            let error = refusal.diagnose(Code::CommitMismatch, format_args!("the record of {target} in {}", commits::TABLE));
            if !matches!(refusal, Refusal::LostCommit { .. }) {
                return Err(error.into());
            }
            self.accept_loss(error, sent)?;
        }

        let Some(commit) = found.filter(|_| refusal.is_none()) else {
            return self.reset_commit(table, job, Position::after(sent));
        };

        // A job writes a key only when it changes, so upserts also need their table.
        if commit.table_id.is_empty() || commit.table_id == table.id && !table.is_empty {
            return Ok(commit);
        }
        let message = format!("{target} may have lost rows that the job wrote: it was truncated or created again");
        self.accept_loss(Diagnostic::new(Code::CommitMismatch, message), sent)?;

        let commit = Commit { table_id: String::new(), ..commit };
        commit.write(&self.client).map(|()| commit)
    }

    fn accept_loss(&self, loss: Diagnostic, sent: u64) -> Result<()> {
        let settings = &self.client.settings;
        if settings.accepted_loss == Some(sent) {
            tracing::warn!(sink = settings.name, code = %loss.code, "{}", loss.message);
            return Ok(());
        }

        Err(loss.hint(format!(
            "empty the table and run the job without its state; if it has those rows, or to go on without them, set \
             '{ACCEPT_LOSS}' = '{sent}'"
        )))
    }

    /// Writes a sink's first record. Its versions begin above the table's, whoever wrote those.
    fn reset_commit(&self, table: &Table, job: &str, position: Position) -> Attempt<Commit> {
        let Client { settings, run, .. } = &self.client;
        let highest = match &table.mode {
            Mode::Upsert { version, .. } => {
                self.client.number(&format!("max({})", crate::sql::name(version)), &settings.qualified(&settings.table))?
            }
            Mode::Append(_) => 0,
        };

        if highest > FOUND_VERSION_MAX {
            let message = format!("{} has a row with the version {highest}, which is too high to replace", settings.target());
            return Err(Diagnostic::new(Code::DatabaseRefused, message)
                .hint("copy the rows to a new table with the version 0")
                .into());
        }

        let (lineage, stamp) =
            run.write_history().map(|history| (history.job().to_owned(), history.origin().to_string())).unwrap_or_default();
        let target = settings.table.clone();
        let job = job.to_owned();
        let sink = settings.name.clone();
        let commit = Commit { target, job, sink, position, next_version: highest + 1, lineage, stamp, ..Commit::default() };
        commit.write(&self.client).map(|()| commit)
    }
}

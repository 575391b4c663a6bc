//! One table of a capture: its rows and its position, which reach its reader together or not at all.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::TableChange;
use tiderace_connect::connect::copy::{ReplacedCount, Tracker};
use tiderace_connect::connection::capture::Delivery;

use crate::catalog::{Description, Variables};
use crate::client::{Attempt, Connection, Fault, START_OVER};
use crate::offset::{Key, Progress, TableOffset};
use crate::options::Settings;
use crate::rows::{Batches, Form, Row};
use crate::statements::Captured;

/// How many keys one query compares.
const COMPARED_KEYS_MAX: usize = 256;

/// An old or new row from the log, during the snapshot.
pub(super) struct Change {
    pub key: Key,
    pub row: Row,
    pub forms: Arc<[Form]>,
    pub weight: i64,
    pub time_us: i64,
    /// The snapshot may not see it.
    pub is_recent: bool,
}

pub struct Table {
    pub(super) settings: Arc<Settings>,
    pub(super) offset: Arc<TableOffset>,
    pub(super) description: Description,
    pub(super) batches: Batches,
    /// Changes whose keys have yet to be compared with the last key of the snapshot.
    pub(super) undecided: Vec<Change>,
    /// The last recent change of each key that the snapshot has not reached. It replaces what the snapshot finds.
    pub(super) recent: HashMap<Key, Change>,
    /// Without a key: whether the read view may or may not see rows that the log has, and in how many views that was so.
    pub(super) has_recent_rows: bool,
    pub(super) skipped_views: u32,
    /// Whether this connection has read the description.
    pub(super) is_described: bool,
    /// Set for a table of a copied database.
    pub(super) tracker: Option<Tracker>,
    delivered: Arc<TableOffset>,
    reader: SyncSender<Delivery>,
}

impl Table {
    pub fn new(
        settings: &Arc<Settings>,
        offset: TableOffset,
        tracker: Option<Tracker>,
        reader: SyncSender<Delivery>,
    ) -> Result<Self> {
        let offset = Arc::new(offset);
        let batches = Batches::new(settings)?;
        let settings = settings.clone();

        Ok(Self {
            settings,
            delivered: offset.clone(),
            offset,
            description: Description::default(),
            batches,
            undecided: Vec::new(),
            recent: HashMap::default(),
            has_recent_rows: false,
            skipped_views: 0,
            is_described: false,
            tracker,
            reader,
        })
    }

    pub(super) fn offset_mut(&mut self) -> &mut TableOffset {
        Arc::make_mut(&mut self.offset)
    }

    pub(super) fn has_moved(&self) -> bool {
        self.offset != self.delivered || self.tracker.as_ref().is_some_and(Tracker::has_changed)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.tracker.as_ref().is_some_and(Tracker::is_paused)
    }

    pub(super) fn needs_snapshot(&self) -> bool {
        !self.offset.is_complete() && !self.is_paused()
    }

    /// Asks for another load of a copied table; `why` continues its name.
    pub(super) fn mark_stale(&mut self, why: &str) {
        if let Some(tracker) = &mut self.tracker {
            tracker.mark_stale(why);
        }
    }

    /// Pauses a copied table for a change that the job can't follow, and fails for any other. `why` continues the table's name.
    /// `is_whole`: the table has no rows of the current transaction.
    pub(super) fn pause_or_fail(&mut self, change: TableChange, why: &str, is_whole: bool) -> Attempt<()> {
        if !self.may_pause() {
            return Err(self.changed(why));
        }
        self.pause(format!("table {} {why}", self.settings.full_name()), change, is_whole);
        Ok(())
    }

    fn may_pause(&self) -> bool {
        self.settings.copied.as_ref().is_some_and(|table| table.options.pauses())
    }

    fn pause(&mut self, reason: String, change: TableChange, is_whole: bool) {
        self.undecided.clear();
        self.recent.clear();
        if let Some(tracker) = &mut self.tracker {
            tracker.pause(reason, change, is_whole);
        }
    }

    pub(super) fn complete(&mut self) {
        let offset = self.offset_mut();
        offset.progress = Progress::Complete;
        offset.order = Vec::new();
    }

    pub(super) fn captured(&self, variables: &Variables) -> Captured<'_> {
        let Settings { database, table, allows_cascades, .. } = &*self.settings;
        let ignores_case = variables.ignores_case();
        Captured { database, table, ignores_case, allows_cascades: *allows_cascades, offset: &self.offset }
    }

    /// The error for a change that the job can't follow; `why` continues the table's name.
    fn changed(&self, why: &str) -> Fault {
        let hint = format!("its name in the job is `{}`; {START_OVER}", self.settings.name);
        Diagnostic::new(Code::CapturedTableChanged, format!("table {} {why}", self.settings.full_name())).hint(hint).into()
    }

    pub(super) fn describe(&mut self, connection: &mut Connection, variables: &Variables) -> Attempt<()> {
        if self.settings.is_keyless_copy() && matches!(self.offset.progress, Progress::Through(_)) {
            let reason = format!("table {} has no key, and its load was interrupted", self.settings.full_name());
            self.pause(reason, TableChange::Unknown, false);
        }
        if self.is_paused() {
            return Ok(());
        }

        match self.read_description(connection, variables) {
            Err(Fault::Job(error)) if self.may_pause() => {
                let is_whole = self.offset.partial.is_empty();
                self.pause(error.message, TableChange::Unknown, is_whole);
            }
            other => other?,
        }
        self.is_described = true;
        Ok(())
    }

    fn read_description(&mut self, connection: &mut Connection, variables: &Variables) -> Attempt<()> {
        let has_rows = self.delivered.progress != Progress::NotStarted;
        let needs_key = !self.offset.is_complete() && !self.settings.is_keyless_copy();
        self.description = Description::read(connection, &self.settings, variables, has_rows, needs_key)?;

        let mut types = self.description.types(&self.settings);
        let order = self.description.order.identity();
        if matches!(self.offset.progress, Progress::Through(_)) && self.offset.order != order {
            return Err(self.changed("has got another primary key or collation during its snapshot"));
        }

        // The log has yet to show how the types have changed since the job's position.
        for (name, kind) in types.iter_mut().filter(|_| has_rows) {
            if let Some(known) = self.offset.types.get(name) {
                kind.clone_from(known);
            }
        }

        if !has_rows || self.offset.lists.is_empty() {
            self.offset_mut().lists = std::mem::take(&mut self.description.lists);
        }

        // The planner of a copy has checked that earlier rows have NULL or a default there.
        let may_gain_columns = has_rows && self.tracker.is_some();
        let offset = self.offset_mut();
        offset.added.extend(types.keys().filter(|name| may_gain_columns && !offset.types.contains_key(*name)).cloned());
        offset.types = types;
        offset.order = order;
        offset.has_server_charsets |= !has_rows;

        self.batches.has_server_charsets = self.offset.has_server_charsets;
        if !self.offset.has_server_charsets && self.description.forms.iter().any(|form| form.as_on_the_web() != *form) {
            tracing::warn!(
                table = self.settings.name,
                "some characters differ from the server's, because the checkpoint is from an older release; `tiderace resync` corrects them"
            );
        }

        Ok(())
    }

    /// Emits the undecided changes of the keys that the snapshot has passed, and keeps the others if they are recent.
    pub(super) fn decide(&mut self, connection: &mut Connection) -> Attempt<()> {
        let passed = self.are_passed(connection, &Vec::from_iter(self.undecided.iter().map(|change| &change.key)))?;
        for (change, is_passed) in self.undecided.drain(..).zip(passed) {
            if is_passed {
                self.batches.push(&change.row, &change.forms, change.weight, change.time_us)?;
            } else if change.is_recent {
                self.recent.insert(change.key.clone(), change);
            }
        }

        Ok(())
    }

    /// Emits the rows that recent changes have left at the keys that the snapshot has passed.
    pub(super) fn emit_recent(&mut self, connection: &mut Connection) -> Attempt<()> {
        let keys = Vec::from_iter(self.recent.keys());
        let passed = keys.iter().zip(self.are_passed(connection, &keys)?).filter(|(_, is_passed)| *is_passed);
        for key in Vec::from_iter(passed.map(|(key, _)| Key::clone(key))) {
            if let Some(change) = self.recent.remove(&key).filter(|change| change.weight > 0) {
                self.batches.push(&change.row, &change.forms, 1, change.time_us)?;
            }
        }
        Ok(())
    }

    /// Only the server knows its collations.
    fn are_passed(&self, connection: &mut Connection, keys: &[&Key]) -> Attempt<Vec<bool>> {
        let Progress::Through(last) = &self.offset.progress else { return Ok(vec![self.offset.is_complete(); keys.len()]) };
        let mut answers = Vec::new();
        for keys in keys.chunks(COMPARED_KEYS_MAX) {
            let comparisons = Vec::from_iter(keys.iter().map(|key| self.description.order.is_through(key, last)));
            let [digits] = connection.row(&format!("SELECT concat({})", comparisons.join(", ")))?;
            answers.extend(digits.bytes().map(|digit| digit == b'1'));
        }
        if answers.len() == keys.len() { Ok(answers) } else { Err(Fault::Malformed("comparison of keys")) }
    }

    pub(super) fn deliver(&mut self, log: Option<(u64, Value)>) -> Attempt<()> {
        let own = (self.offset != self.delivered).then(|| self.offset.entry());
        let mut rows = self.batches.take()?;
        let rejected = rows.iter().find_map(|batch| batch.rejected.first());
        if let Some(reason) = rejected.zip(self.settings.copied.as_ref()).and_then(|(row, table)| table.options.pause_for(row)) {
            rows.clear();
            self.pause(reason, TableChange::Unknown, false);
        }

        let state = self.tracker.as_mut().and_then(|tracker| {
            tracker.count_replaced(std::mem::take(&mut self.batches.replaced));
            tracker.deliver(self.offset.is_complete())
        });
        let entries = log.into_iter().chain(own).chain(state).collect();
        let delivery = Delivery { rows, entries, is_snapshot_complete: self.offset.is_complete() };
        self.delivered = self.offset.clone();
        self.reader.send(delivery).map_err(|_| Fault::Cancelled)
    }

    /// Returns to the last delivery after a failed attempt.
    pub(super) fn roll_back(&mut self) -> Attempt<()> {
        self.offset = self.delivered.clone();
        self.undecided.clear();
        self.is_described = false;
        self.batches.replaced = ReplacedCount::default();
        Ok(self.batches.take().map(drop)?)
    }
}

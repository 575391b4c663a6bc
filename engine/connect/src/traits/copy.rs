//! What the planner, the runtime and the connectors share about a table of a copied database. See `docs/design/databases.md`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use arrow::datatypes::{DataType, Field};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tiderace_base::error::record::without_values;
use tiderace_base::sync::lock;

use crate::connect::{Position, Rejected, TableChange, TableSpec};

/// The entry of a source's position that has its [`TableState`].
const STATE: u64 = 100;
/// The least time between two loads of a table, as each restarts the job. It doubles with each load that fails.
const RELOAD_INTERVAL_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(600);

/// What `CREATE DATABASE … AS DATABASE` tells a source or a sink, besides its options.
#[derive(Clone, Debug, Default)]
pub struct CopyOptions {
    /// The sink can replace its rows, so the table may be loaded again.
    pub can_reload: bool,
    /// A change of the table doesn't stop the job.
    pub follows_changes: bool,
    /// Upserts go to the sink as they are, so the job keeps no rows.
    pub is_stateless: bool,
    /// The copy has other tables, which go on if this one is paused.
    pub has_other_tables: bool,
    /// How many loads in a row were paused before their end.
    pub failed_loads: u32,
    /// `None` if a bad value rejects its row.
    pub replaced_values: Option<ReplacedValues>,
    /// The target's own types for some columns of text, by name.
    pub column_types: BTreeMap<String, String>,
    /// See [`TableHistory::defaults`](crate::connect::TableHistory::defaults). The source puts them into earlier changes, and the
    /// sink into the target's rows.
    pub defaults: BTreeMap<String, String>,
}

impl CopyOptions {
    /// Whether a table is paused instead of stopping the job.
    #[must_use]
    pub fn pauses(&self) -> bool {
        self.can_reload && self.follows_changes
    }

    /// Why the table is paused for a row that its source has rejected; `None` if the row follows `on_error` instead.
    #[must_use]
    pub fn pause_for(&self, row: &Rejected) -> Option<String> {
        let words = without_values(row.code, &row.message);
        (self.pauses_when_refused() && self.replaced_values.is_some()).then(|| {
            format!(
                "table {} has a row that can't be copied: {words}; correct it, or copy that column with 'columns.as-text'",
                row.origin
            )
        })
    }

    /// Whether the table is paused if its target refuses it.
    #[must_use]
    pub fn pauses_when_refused(&self) -> bool {
        self.pauses() && self.has_other_tables
    }

    /// The value that a target's rows need in a column that it adds. A boolean is `true` or `false`.
    #[must_use]
    pub fn default_of(&self, column: &Field) -> Option<String> {
        let value = self.defaults.get(column.name())?;
        let is_boolean = *column.data_type() == DataType::Boolean;
        Some(if is_boolean { (!matches!(value.as_str(), "f" | "0")).to_string() } else { value.clone() })
    }

    /// The same as the end of a column's definition in a database. `quote` makes a literal of a text.
    pub fn default_clause(&self, column: &Field, quote: impl Fn(&str) -> String) -> Option<String> {
        let value = self.default_of(column)?;
        let is_bare = *column.data_type() == DataType::Boolean || column.data_type().is_numeric() && is_number(&value);
        Some(format!(" DEFAULT {}", if is_bare { value } else { quote(&value) }))
    }
}

/// Whether it is a plain decimal number, which all databases read alike.
#[must_use]
pub fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    digits.splitn(2, '.').all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The values that the target can't hold, besides those that their column's type lacks.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplacedValues {
    /// The character NUL in a text.
    pub nul: bool,
    /// NaN and the infinities.
    pub non_finite: bool,
}

/// Why a source emits no more rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pause {
    /// A sentence about the table.
    pub reason: String,
    /// The most that has happened to it since the last row.
    pub change: TableChange,
}

/// Stored in the position of the table's source. Times are ms since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TableState {
    began_ms: u64,
    /// Set if the emitted rows are the whole table, as of one commit.
    loaded_ms: Option<u64>,
    /// Why the emitted rows may differ from the table's. The source goes on until the next load.
    pub stale: Option<String>,
    /// Only a new load ends it.
    pub pause: Option<Pause>,
    /// Since the load began.
    pub replaced_values: u64,
}

impl TableState {
    /// `None` unless it is the position of a copied table.
    #[must_use]
    pub fn read(position: &Position) -> Option<Self> {
        Self::deserialize(position.get(&STATE)?).ok()
    }

    /// Whether the target may show the emitted rows.
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        self.loaded_ms.is_some()
    }

    /// Why a stale table should now be loaded again. It first follows its changes for as long as its load took.
    #[must_use]
    pub fn stale_reason(&self, checkpoint_interval: Duration) -> Option<&str> {
        let loaded_ms = self.loaded_ms?;
        let load_time = Duration::from_millis(loaded_ms.saturating_sub(self.began_ms));
        let is_due = has_passed(loaded_ms, load_time) && has_passed(self.began_ms, checkpoint_interval.max(RELOAD_INTERVAL_MIN));
        self.stale.as_deref().filter(|_| is_due)
    }

    fn pause_reason(&self, failed_loads: u32) -> Option<&str> {
        let backoff = RELOAD_INTERVAL_MIN.saturating_mul(2_u32.saturating_pow(failed_loads)).min(BACKOFF_MAX);
        self.pause.as_ref().filter(|_| has_passed(self.began_ms, backoff)).map(|pause| pause.reason.as_str())
    }
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

fn has_passed(since_ms: u64, time: Duration) -> bool {
    Duration::from_millis(now_ms().abs_diff(since_ms)) >= time
}

/// What a running source has last reported.
#[derive(Debug, Default)]
struct Report {
    /// `None` on a worker that doesn't read the table.
    state: Option<TableState>,
    /// A restart would not help a run that has yet to reach the server.
    has_delivered: bool,
    awaits_restart: bool,
}

/// The table of a source, as the rest of the process sees it.
#[derive(Debug)]
pub struct CopiedTable {
    /// Its name in the job.
    pub name: String,
    /// Those of its source.
    pub options: Arc<CopyOptions>,
    /// Without one, the source emits only inserts, and a load can't resume.
    pub has_key: bool,
    report: Mutex<Report>,
}

impl CopiedTable {
    /// `None` unless the table is one of a copied database.
    #[must_use]
    pub fn of(table: &TableSpec<'_>) -> Option<Arc<Self>> {
        let options = table.options.copy()?.clone();
        let has_key = !table.primary_key.is_empty();
        Some(Arc::new(Self { name: table.name.to_owned(), options, has_key, report: Mutex::default() }))
    }

    /// Resumes at a position. `is_loaded` counts only for a checkpoint that has no state.
    #[must_use]
    pub fn track(self: &Arc<Self>, position: &Position, is_loaded: bool) -> Tracker {
        let new = || TableState { began_ms: now_ms(), loaded_ms: is_loaded.then(now_ms), ..TableState::default() };
        let state = TableState::read(position).unwrap_or_else(new);
        *lock(&self.report) = Report { state: Some(state.clone()), ..Report::default() };
        Tracker { table: self.clone(), state, delivered: None, has_warned: false }
    }

    /// `None` unless this process reads the table.
    #[must_use]
    pub fn state(&self) -> Option<TableState> {
        lock(&self.report).state.clone()
    }

    fn is_in_load_without_key(&self) -> bool {
        !self.has_key && self.state().is_some_and(|state| !state.is_loaded() && state.pause.is_none())
    }

    fn reload_reason(&self, checkpoint_interval: Duration) -> Option<String> {
        let report = lock(&self.report);
        let state = report.state.as_ref().filter(|_| report.has_delivered)?;
        state.pause_reason(self.options.failed_loads).or(state.stale_reason(checkpoint_interval)).map(str::to_owned)
    }
}

/// Why a job that reads these tables must now start again. Never blocks.
#[must_use]
pub fn restart_reason(tables: &[Arc<CopiedTable>], checkpoint_interval: Duration) -> Option<String> {
    if let Some(table) = tables.iter().find(|table| lock(&table.report).awaits_restart) {
        return Some(format!("table `{}` was altered", table.name));
    }

    // Such a load would begin anew, and might never end.
    if tables.iter().any(|table| table.is_in_load_without_key()) {
        return None;
    }
    tables.iter().find_map(|table| table.reload_reason(checkpoint_interval))
}

/// A capture's record of a table's state. It counts once it is [delivered](Self::deliver).
#[derive(Debug)]
pub struct Tracker {
    table: Arc<CopiedTable>,
    state: TableState,
    /// `None` before the run's first delivery.
    delivered: Option<TableState>,
    /// Of replaced values.
    has_warned: bool,
}

impl Tracker {
    /// Whether the source must emit no more rows.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.state.pause.is_some()
    }

    /// Whether [`Self::deliver`] has something new.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        self.delivered.as_ref() != Some(&self.state)
    }

    /// The entry of the position.
    #[must_use]
    pub fn entry(&self) -> (u64, Value) {
        (STATE, json!(self.state))
    }

    /// `is_whole`: the emitted rows end between two transactions.
    pub fn pause(&mut self, reason: String, change: TableChange, is_whole: bool) {
        if let Some(pause) = &mut self.state.pause {
            pause.change = pause.change.max(change);
            return;
        }

        tracing::warn!("pausing `{}`: {reason}", self.table.name);
        self.state.pause = Some(Pause { reason, change });
        self.state.loaded_ms.take_if(|_| !is_whole);
    }

    /// Asks for another load. `why` continues the table's name.
    pub fn mark_stale(&mut self, why: &str) {
        self.state.stale.get_or_insert_with(|| format!("table `{}` {why}", self.table.name));
    }

    /// Asks for a restart, before which the capture reads nothing. Returns what it waits for.
    #[must_use]
    pub fn await_restart(&self) -> String {
        lock(&self.table.report).awaits_restart = true;
        format!("the job to restart with the new columns of `{}`", self.table.name)
    }

    /// Adds to [`TableState::replaced_values`]. The values themselves stay out of the log.
    pub fn count_replaced(&mut self, replaced: ReplacedCount) {
        let Some(column) = replaced.first_column else { return };
        self.state.replaced_values += replaced.count;
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                hint =
                    "'columns.as-text' copies a column as the server prints it; with 'on_error' in the hint, the row is rejected",
                "column `{column}` of `{}` has a value that the target can't hold; such values become NULL, and NUL in a text U+FFFD",
                self.table.name
            );
        }
    }

    /// Reports the state, and returns its entry if that has changed. `is_loaded`: the load has ended.
    pub fn deliver(&mut self, is_loaded: bool) -> Option<(u64, Value)> {
        if is_loaded && !self.is_paused() {
            self.state.loaded_ms.get_or_insert_with(now_ms);
        }
        if !self.has_changed() {
            return None;
        }

        self.delivered = Some(self.state.clone());
        let mut report = lock(&self.table.report);
        report.state.clone_from(&self.delivered);
        report.has_delivered = true;
        Some(self.entry())
    }
}

/// Counts the values of a table that were replaced to keep their rows.
#[derive(Debug, Default)]
pub struct ReplacedCount {
    count: u64,
    first_column: Option<String>,
}

impl ReplacedCount {
    /// A value in a row of this weight was replaced.
    pub fn add(&mut self, column: &str, weight: i64) {
        self.count += u64::from(weight > 0);
        self.first_column.get_or_insert_with(|| column.to_owned());
    }

    /// Adds the values of later rows.
    pub fn append(&mut self, later: Self) {
        self.count += later.count;
        self.first_column = self.first_column.take().or(later.first_column);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table whose load began and ended so many seconds ago.
    fn table(has_key: bool, failed_loads: u32, began_s: u64, loaded_s: Option<u64>) -> (Arc<CopiedTable>, Tracker) {
        let options = Arc::new(CopyOptions { failed_loads, ..CopyOptions::default() });
        let table = Arc::new(CopiedTable { name: "t".to_owned(), options, has_key, report: Mutex::default() });
        let ago = |seconds: u64| now_ms() - 1000 * seconds;
        let state = TableState { began_ms: ago(began_s), loaded_ms: loaded_s.map(ago), ..TableState::default() };
        let tracker = table.track(&[(STATE, json!(state))].into(), false);
        (table, tracker)
    }

    #[test]
    fn a_stale_table_follows_for_as_long_as_its_load_took() {
        for (began_s, loaded_s, interval_s, is_due) in
            [(900, Some(500), 60, true), (900, Some(300), 60, false), (900, Some(899), 3600, false), (900, None, 60, false)]
        {
            let (table, mut tracker) = table(true, 0, began_s, loaded_s);
            tracker.mark_stale("has lost rows");
            tracker.deliver(false);
            assert_eq!(restart_reason(&[table], Duration::from_secs(interval_s)).is_some(), is_due, "{loaded_s:?} {interval_s}");
        }
    }

    #[test]
    fn a_pause_waits_for_its_backoff_and_for_loads_without_a_key() {
        let paused = |failed_loads, began_s| {
            let (table, mut tracker) = table(true, failed_loads, began_s, None);
            tracker.pause("it was truncated".to_owned(), TableChange::Truncated, true);
            assert_eq!(restart_reason(std::slice::from_ref(&table), Duration::ZERO), None, "nothing was delivered");
            tracker.deliver(true);
            assert!(!tracker.state.is_loaded());
            table
        };

        assert!(restart_reason(&[paused(0, 60)], Duration::MAX).is_some());
        assert!(restart_reason(&[paused(6, 60)], Duration::ZERO).is_none());
        assert!(restart_reason(&[paused(u32::MAX, 700)], Duration::ZERO).is_some());
        assert!(restart_reason(&[paused(0, 60), table(false, 0, 60, None).0], Duration::ZERO).is_none());
    }
}

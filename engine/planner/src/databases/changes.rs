//! What a start does with each table of a copied database, now that the source has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::selection::{Selection, name_in_target};
use super::statement::{BEHAVIOR, Behavior, DatabaseCopy};
use super::tables::{CopiedDatabase, CopiedTable, History, Stage};
use crate::connect::copy::TableState;
use crate::connect::{ListedTable, TableChange, TableHistory, TableRefusal};
use crate::error::{Code, Diagnostic, Result};
use crate::settings::resync::ResyncRequest;

/// What a start must do because tables have changed. Tables have their names in the job.
#[derive(Debug, Default)]
pub(crate) struct Consequences {
    pub resync: Vec<String>,
    /// The sources that are new. Their targets may have rows of an earlier job, which are replaced unless another table shares them.
    pub first_loads: Vec<String>,
    /// The sinks that have lost their source.
    pub ended: BTreeSet<String>,
    /// The sinks whose unpublished output is part of a load that will not end, or is refused by the target.
    pub discarded: Vec<String>,
    /// The user's requests for tables that stay paused. They would empty a target that has no source.
    pub void_requests: Vec<ResyncRequest>,
    /// For the user.
    pub changes: Vec<String>,
}

impl Consequences {
    fn note_first_load(&mut self, source: String, table: &CopiedTable) {
        // Without a key, rows that stay would be there twice.
        let list = if table.key.is_empty() { &mut self.resync } else { &mut self.first_loads };
        list.push(source);
    }
}

/// Asks the source what has become of these tables since the checkpoint. Each has its name, and the columns that it has now.
pub(crate) type AskHistory<'a> = &'a dyn Fn(Vec<(&str, Vec<&str>)>) -> Result<Vec<TableHistory>>;

/// What is known of the tables besides their listing.
pub(crate) struct Evidence<'a> {
    /// Whether the user has asked to resynchronize a table of the job, which accepts any change of it.
    pub is_requested: &'a dyn Fn(&str) -> bool,
    pub ask: AskHistory<'a>,
    /// What each source has stored, by its name in the job.
    pub states: &'a BTreeMap<String, TableState>,
    /// What the target has last refused, by the name of a sink.
    pub refusal_of: &'a dyn Fn(&str) -> Result<Option<TableRefusal>>,
    pub checkpoint_interval: Duration,
}

/// The evidence about one table.
#[derive(Clone, Copy)]
struct Findings<'a> {
    is_requested: bool,
    history: History,
    /// See [`TableHistory::defaults`].
    defaults: &'a BTreeMap<String, String>,
    state: Option<&'a TableState>,
    /// Why its source wants another load now.
    stale_reason: Option<&'a str>,
}

impl Findings<'_> {
    fn is_loading(&self) -> bool {
        self.state.is_some_and(|state| !state.is_loaded())
    }
}

/// What becomes of a table that the job can copy.
enum Step {
    Continue,
    /// It goes on with other columns. The text continues the table's name.
    Adapt(&'static str),
    /// The same, as the statement has asked.
    Exclude,
    Load,
    /// The source has changed.
    Reload(&'static str),
    /// The source hasn't, but the target may differ from it. The text is a sentence.
    Refresh(String),
    /// What has happened, and the start of the remedy.
    Pause(&'static str, &'static str),
}

impl DatabaseCopy {
    /// The tables to copy, now that the source has those `listed`.
    pub(crate) fn follow(
        &self,
        before: Option<&CopiedDatabase>,
        listed: Vec<ListedTable>,
        evidence: &Evidence<'_>,
        out: &mut Consequences,
    ) -> Result<CopiedDatabase> {
        let existing = BTreeSet::from_iter(listed.iter().filter(|table| !table.is_denied).map(name_in_target));
        let Selection { database: mut now, obstacles } = self.select(before, listed, &existing)?;
        let Some(before) = before else {
            for (name, table) in &now.tables {
                out.note_first_load(self.source.of(name), table);
            }
            return Ok(now);
        };

        let is_requested = |name: &str| [&self.source, &self.target].iter().any(|side| (evidence.is_requested)(&side.of(name)));
        let histories = self.histories(before, &now, &is_requested, evidence.ask)?;
        let unknown = TableHistory::from(TableChange::Unknown);
        let findings = |name: &str| {
            let state = evidence.states.get(&self.source.of(name));
            let TableHistory { change: asked, ref defaults } = *histories.get(name).unwrap_or(&unknown);
            let earlier = before.tables.get(name).and_then(|old| old.last_history);
            let others = [state.and_then(|state| Some(state.pause.as_ref()?.change)), earlier.map(|earlier| earlier.change)];
            let exists = !matches!(asked, TableChange::Unknown | TableChange::Dropped) || earlier.is_some_and(|of| of.is_hidden);
            let change = others.into_iter().flatten().fold(asked, TableChange::max);
            Findings {
                is_requested: is_requested(name),
                history: History { change, is_hidden: exists && change != TableChange::Dropped && !existing.contains(name) },
                defaults,
                state,
                stale_reason: state.and_then(|state| state.stale_reason(evidence.checkpoint_interval)),
            }
        };

        let mut stops = Vec::new();
        for (name, table) in &mut now.tables {
            let old = before.tables.get(name);
            let stop = match self.follow_refusal(name, old, table, evidence, findings(name))? {
                None => self.follow_table(name, old, table, findings(name), out)?,
                refused => refused,
            };
            stops.extend(stop.map(|stop| (name.clone(), stop)));
        }

        for (name, old) in &before.tables {
            if now.tables.contains_key(name) {
                continue;
            }

            let is_excluded = existing.contains(name) || !self.exclusions.includes(&old.full_name(name));
            let stop = match obstacles.get(name) {
                Some(why) => Some(self.stop(name, &format!("cannot be copied: {why}"), "change it,")),
                None => self.follow_missing(name, old, is_excluded, findings(name), out)?,
            };
            let stage = if old.stage == Stage::Gone { Stage::Gone } else { Stage::Dropped };
            now.tables.insert(name.clone(), CopiedTable { stage, ..old.clone() });
            stops.extend(stop.map(|stop| (name.clone(), stop)));
        }

        for (name, stop) in &stops {
            self.pause(&mut now, name, before.tables.get(name), stop, findings(name), out);
        }

        // A job without a source would finish.
        let is_idle = now.tables.values().all(|table| table.stage != Stage::Copied);
        match stops.pop() {
            Some((_, stop)) if is_idle || self.behavior == Behavior::Exception => Err(stop),
            _ => Ok(now),
        }
    }

    /// Asks about the tables whose targets could lose rows because of what a listing only suggests, or that may need no load.
    fn histories<'a>(
        &self,
        before: &'a CopiedDatabase,
        now: &CopiedDatabase,
        is_requested: &dyn Fn(&str) -> bool,
        ask: AskHistory<'_>,
    ) -> Result<BTreeMap<&'a str, TableHistory>> {
        let is_unclear = |name: &str, old: &CopiedTable| match now.tables.get(name) {
            Some(new) if new.id.is_some() => {
                new.id == old.id && (has_only_gained_columns(old, new) || has_moved_excluded_column(old, new))
            }
            Some(new) => new.defined != old.defined || new.columns != old.columns || has_moved_excluded_column(old, new),
            None => self.behavior == Behavior::Evolve && self.exclusions.includes(&old.full_name(name)),
        };
        let copied = before.tables.iter().filter(|(_, old)| old.stage == Stage::Copied);
        let unclear = copied.filter(|(name, old)| is_unclear(name, old) && !is_requested(name));
        let names = Vec::from_iter(unclear.map(|(name, _)| name.as_str()));
        if names.is_empty() {
            return Ok(BTreeMap::new());
        }

        let columns = |name| now.tables.get(name).into_iter().flat_map(|new| &new.columns).map(|(column, _)| column.as_str());
        let changes = ask(names.iter().map(|name| (*name, columns(*name).collect())).collect())?;
        Ok(names.into_iter().zip(changes).collect())
    }

    /// Notes in `new` whether its target refuses it. Returns the error for which it is then paused.
    fn follow_refusal(
        &self,
        name: &str,
        old: Option<&CopiedTable>,
        new: &mut CopiedTable,
        evidence: &Evidence<'_>,
        findings: Findings<'_>,
    ) -> Result<Option<Diagnostic>> {
        new.last_refusal = old.and_then(|old| old.last_refusal);
        new.refusal = old.and_then(|old| old.refusal.clone()).filter(|_| !findings.is_requested);

        // The run that has followed a request may be the one that was refused.
        let latest = (evidence.refusal_of)(&self.target.of(name))?;
        if let Some(latest) = latest.filter(|latest| Some(latest.resumed) != new.last_refusal) {
            new.last_refusal = Some(latest.resumed);
            new.refusal = Some(latest.reason);
        }

        let remedy = format!("correct the row or the target, or drop the target; then set 'resync.{name}' to any new text;");
        Ok(new.refusal.as_ref().map(|reason| self.stop(name, &format!("was refused by its target: {reason}"), &remedy)))
    }

    /// Completes `new`, a table that the job can copy. Returns the error for which it is paused.
    fn follow_table(
        &self,
        name: &str,
        old: Option<&CopiedTable>,
        new: &mut CopiedTable,
        findings: Findings<'_>,
        out: &mut Consequences,
    ) -> Result<Option<Diagnostic>> {
        let source = self.source.of(name);
        let step = old.map_or(Step::Load, |old| self.step(old, new, findings));
        let is_loaded_anew = findings.is_requested || matches!(step, Step::Load | Step::Reload(_) | Step::Refresh(_));
        if let Some(old) = old {
            inherit(old, new, is_loaded_anew, findings);
        }

        // A request that also names a paused table is ignored, so each other table needs one of its own.
        out.resync.extend((findings.is_requested && !matches!(step, Step::Pause(..))).then(|| source.clone()));

        match step {
            Step::Continue => {}
            Step::Adapt(change) => self.note(name, change, findings.is_requested, out)?,
            Step::Exclude => self.note(name, "has other excluded columns", true, out)?,
            Step::Load => {
                out.note_first_load(source, new);
                self.note(name, "is new", findings.is_requested, out)?;
            }
            Step::Reload(change) => {
                out.resync.push(source);
                self.note(name, change, findings.is_requested, out)?;
            }
            Step::Refresh(reason) => {
                out.resync.push(source);
                out.changes.push(format!("{reason}; it is read again"));
            }
            Step::Pause(what, remedy) => {
                return Ok(Some(self.stop(name, what, &format!("{remedy} set 'resync.{name}' to any new text;"))));
            }
        }

        Ok(None)
    }

    fn step(&self, old: &CopiedTable, new: &mut CopiedTable, findings: Findings<'_>) -> Step {
        let Findings { is_requested, history: History { change: history, .. }, defaults, state, .. } = findings;
        if !old.stage.is_included() || old.id != new.id || history == TableChange::Dropped {
            return match is_requested || self.behavior == Behavior::Evolve {
                true => Step::Reload("was created again"),
                false => Step::Pause("was created again, but its target still has the rows from before", "to replace them,"),
            };
        }

        if BTreeSet::from_iter(&old.key) != BTreeSet::from_iter(&new.key) && !is_requested {
            return Step::Pause("has another primary key", "drop or rename its target, and");
        }

        let has_same_values = old.stage == Stage::Copied && matches!(history, TableChange::Kept | TableChange::Extended);
        if has_moved_excluded_column(old, new) && !has_same_values && !is_requested {
            return Step::Pause("may have given an excluded column the name of a copied one", "exclude that name if so, and");
        }

        let is_dropped = |(name, _): &&(String, String)| new.columns.iter().all(|(other, _)| other != name);
        if self.behavior == Behavior::Evolve {
            new.cleared = old.cleared.iter().chain(&old.columns).filter(is_dropped).cloned().collect();
        }

        // The log has no rows for a new column's default, so the target must supply it.
        // Another order may mean that columns have swapped their names.
        let has_new_columns = new.columns_ever != old.columns_ever || !is_part_of(&new.columns, &old.columns);
        let takes_default =
            |(name, kind): &(String, String)| defaults.get(name).is_none_or(|value| self.accepts_default(kind, value));
        let is_extended = history == TableChange::Extended
            && !findings.is_loading()
            && takes_columns_as_they_are(old, new)
            && new.columns.iter().all(takes_default);
        let has_new_values = history == TableChange::Rewritten || new.cleared.iter().any(|column| !old.cleared.contains(column));
        let has_lost_column =
            old.columns.iter().any(|column| !new.columns.contains(column) && !new.excluded.contains_key(&column.0));

        if history == TableChange::Truncated {
            Step::Reload("has lost rows, and is read again")
        } else if has_new_columns && !is_extended || has_new_values || new.options != old.options {
            Step::Reload("was altered, and is read again")
        } else if old.stage == Stage::Paused {
            Step::Reload("is no longer paused, and is read again")
        } else if let Some(pause) = state.and_then(|state| state.pause.as_ref()) {
            Step::Refresh(pause.reason.clone())
        } else if let Some(reason) = findings.stale_reason {
            Step::Refresh(reason.to_owned())
        } else if new.key.is_empty() && findings.is_loading() {
            Step::Refresh("the load of a table without a key was interrupted".to_owned())
        } else if has_new_columns {
            Step::Adapt("has gained a column")
        } else if has_lost_column {
            Step::Adapt("has lost a column")
        } else if new.excluded != old.excluded {
            Step::Exclude
        } else {
            Step::Continue
        }
    }

    /// For a table that the listing lacks, or that `is_excluded`. Returns the error for which it is paused.
    fn follow_missing(
        &self,
        name: &str,
        old: &CopiedTable,
        is_excluded: bool,
        findings: Findings<'_>,
        out: &mut Consequences,
    ) -> Result<Option<Diagnostic>> {
        if !old.stage.is_included() {
            return Ok(None);
        }

        if !is_excluded && findings.history.is_hidden {
            return Ok(Some(self.stop(name, "was not dropped, but can no longer be read", "grant SELECT on it again,")));
        }

        self.end_sink(name, findings, out);
        // Nothing confirms the drop of a paused table.
        let is_emptied = self.behavior == Behavior::Evolve && !is_excluded && old.stage == Stage::Copied;
        out.resync.extend(is_emptied.then(|| self.target.of(name)));
        self.note(name, if is_excluded { "is no longer included" } else { "was dropped" }, is_excluded, out)?;
        Ok(None)
    }

    /// Keeps a table as it was, without its source. One that had been dropped stays so, unless the target has refused its successor.
    fn pause(
        &self,
        now: &mut CopiedDatabase,
        name: &str,
        old: Option<&CopiedTable>,
        stop: &Diagnostic,
        findings: Findings<'_>,
        out: &mut Consequences,
    ) {
        let Some(new) = now.tables.remove(name) else { return };
        let refusal = new.refusal.clone();
        let last_refusal = new.last_refusal;
        let old = old.filter(|old| old.stage.is_included() || refusal.is_none()).cloned().unwrap_or(new);
        if old.stage == Stage::Copied {
            self.end_sink(name, findings, out);
        }
        out.discarded.extend(refusal.is_some().then(|| self.target.of(name)));

        let stage = if old.stage.is_included() { Stage::Paused } else { old.stage };
        let last_history = Some(findings.history);
        now.tables.insert(name.to_owned(), CopiedTable { stage, last_history, refusal, last_refusal, ..old });

        let source = self.source.of(name);
        let what = stop.message.strip_prefix(&format!("table `{source}` ")).unwrap_or(&stop.message);
        now.note_paused(source, "is paused", &format!("it {what}; {}", stop.hint.as_deref().unwrap_or_default()));
    }

    fn end_sink(&self, name: &str, findings: Findings<'_>, out: &mut Consequences) {
        out.ended.insert(self.target.of(name));
        out.discarded.extend(findings.is_loading().then(|| self.target.of(name)));
    }

    fn stop(&self, name: &str, what: &str, remedy: &str) -> Diagnostic {
        Diagnostic::new(Code::CapturedTableChanged, format!("table `{}` {what}", self.source.of(name)))
            .at(self.span)
            .hint(format!("{remedy} or leave it out with EXCLUDING TABLE"))
    }

    fn note(&self, name: &str, change: &str, is_accepted: bool, out: &mut Consequences) -> Result<()> {
        let text = format!("table `{}` {change}", self.source.of(name));
        if self.behavior == Behavior::Exception && !is_accepted {
            return Err(Diagnostic::new(Code::CapturedTableChanged, format!("{text}, but '{BEHAVIOR}' is 'exception'"))
                .at(self.span)
                .hint("take the change back, or set that option to 'lenient' to follow it"));
        }
        out.changes.push(text);
        Ok(())
    }
}

/// Whether `all` has these columns in this order.
fn is_part_of<T: PartialEq>(columns: &[T], all: &[T]) -> bool {
    let mut rest = all.iter();
    columns.iter().all(|column| rest.any(|other| other == column))
}

fn has_only_gained_columns(old: &CopiedTable, new: &CopiedTable) -> bool {
    new.columns.len() > old.columns.len() && is_part_of(&old.columns, &new.columns)
}

/// Whether an excluded column is gone, or has changed places with another. A listing can't tell if it now has the other's name.
fn has_moved_excluded_column(old: &CopiedTable, new: &CopiedTable) -> bool {
    let now = match &new.all_columns[..] {
        [] => Vec::from_iter(new.columns.iter().map(|(name, _)| name)),
        all => Vec::from_iter(all),
    };
    let expected = Vec::from_iter(old.all_columns.iter().filter(|name| old.excluded.contains_key(*name) || now.contains(name)));
    !is_part_of(&expected, &now)
}

/// Whether the job and the target have no values for the columns that a table has gained.
fn takes_columns_as_they_are(old: &CopiedTable, new: &CopiedTable) -> bool {
    let is_unused = |former: &BTreeSet<String>| new.columns.iter().all(|(name, _)| !former.contains(&name.to_lowercase()));
    old.is_stateless && has_only_gained_columns(old, new) && old.former_columns.as_ref().is_some_and(is_unused)
}

/// Carries over what a listing doesn't tell.
fn inherit(old: &CopiedTable, new: &mut CopiedTable, is_loaded_anew: bool, findings: Findings<'_>) {
    let names = |table: &CopiedTable| BTreeSet::from_iter(table.columns.iter().map(|(name, _)| name.to_lowercase()));
    new.former_columns = old.former_columns.as_ref().map(|former| &(former | &names(old)) - &names(new));
    new.is_stateless = old.is_stateless || is_loaded_anew;

    if !is_loaded_anew {
        new.defaults = old.defaults.iter().chain(findings.defaults).map(|(name, value)| (name.clone(), value.clone())).collect();
    }

    // The target's column must give up the type that it has kept.
    for name in old.kept_types.keys() {
        new.kept_types.entry(name.clone()).or_insert_with(|| "text".to_owned());
    }

    if findings.is_loading() {
        let has_failed = findings.state.is_some_and(|state| state.pause.is_some());
        new.failed_loads = old.failed_loads.saturating_add(has_failed.into());
    }
}

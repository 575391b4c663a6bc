//! The tables of a copied database as checkpoints store them, and what a change of them means.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::exclusions::{ExcludedColumns, KnownColumns};
use super::statement::{BEHAVIOR, Behavior, DatabaseCopy};
use crate::connect::{ListedTable, TableChange};
use crate::error::{Code, Diagnostic, Result};
use tiderace_base::types::{data_type_name, time_digits};

/// The most tables that one statement copies.
const TABLES_MAX: usize = 2000;
/// How many dropped tables it remembers.
const GONE_MAX: usize = 10_000;
/// Keys in the metadata of a listed table's schema.
const TABLE_ID: &str = "tiderace.table-id";
const COLUMNS_EVER: &str = "tiderace.columns-ever";
const DEFINED: &str = "tiderace.defined";
/// A change that the statement has asked for.
const OTHER_EXCLUSIONS: &str = "has other excluded columns";
/// How many tables a message names.
const NAMED_MAX: usize = 100;

/// By [`DatabaseCopy::key`].
pub(crate) type CopiedDatabases = BTreeMap<String, CopiedDatabase>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CopiedDatabase {
    pub(super) tables: BTreeMap<String, CopiedTable>,
    /// What is not copied.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct CopiedTable {
    /// Names and SQL types.
    pub columns: Vec<(String, String)>,
    pub key: Vec<String>,
    /// What names the table to its connector.
    pub options: Vec<(String, String)>,
    /// Where the database tells: the table's identity, and how many columns it has ever had.
    pub id: Option<String>,
    pub columns_ever: Option<String>,
    /// Where it doesn't: when the table was created or altered.
    pub defined: Option<String>,
    /// Dropped columns, which the target gets NULL for.
    pub cleared: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub excluded: ExcludedColumns,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    #[default]
    Copied,
    /// It was dropped or excluded. Its sink stays, without input, to publish what it still has.
    Dropped,
    /// Only its name is kept, as the target still has its rows.
    Gone,
}

/// What a start must do because tables have changed. Tables have their names in the job.
#[derive(Debug, Default)]
pub(crate) struct Consequences {
    pub resync: Vec<String>,
    /// The sinks that have lost their source.
    pub ended: BTreeSet<String>,
    /// For the user.
    pub changes: Vec<String>,
}

/// Asks the source what has become of these tables since the checkpoint. Each has its name, and the columns that it has now.
pub(crate) type AskHistory<'a> = &'a dyn Fn(Vec<(&str, Vec<&str>)>) -> Result<Vec<TableChange>>;

impl CopiedTable {
    pub(super) fn known_columns(&self) -> KnownColumns<'_> {
        KnownColumns {
            copied: Some(self.columns.iter().map(|(name, _)| name.as_str()).collect()),
            excluded: self.excluded.clone(),
        }
    }

    /// Its name in patterns, given that in the target.
    fn full_name(&self, name: &str) -> String {
        let own = self.options.iter().find(|(key, _)| key == "table-name").map_or(name, |(_, own)| own);
        let schema = name.strip_suffix(own).and_then(|rest| rest.strip_suffix('_'));
        schema.map_or_else(|| name.to_owned(), |schema| format!("{schema}.{own}"))
    }
}

impl CopiedDatabase {
    /// `names` are the options that name a table.
    pub(super) fn placeholder(names: &[&str]) -> Self {
        const NAME: &str = "each_table";
        let columns = vec![("key".to_owned(), "BIGINT".to_owned())];
        let key = vec!["key".to_owned()];
        let options = names.iter().map(|key| ((*key).to_owned(), NAME.to_owned())).collect();
        let table = CopiedTable { columns, key, options, ..CopiedTable::default() };
        Self { tables: [(NAME.to_owned(), table)].into(), warnings: Vec::new() }
    }

    /// Removes the sinks of dropped tables, unless they `have_output` that is not published yet.
    pub(crate) fn forget_dropped(&mut self, copy: &DatabaseCopy, have_output: impl Fn(&str) -> bool) {
        let mut count = 0;
        self.tables.retain(|name, table| {
            if table.stage == Stage::Dropped && !have_output(&copy.target.of(name)) {
                *table = CopiedTable { stage: Stage::Gone, ..CopiedTable::default() };
            }
            count += usize::from(table.stage == Stage::Gone);
            table.stage != Stage::Gone || count <= GONE_MAX
        });
    }
}

impl DatabaseCopy {
    /// The tables to copy, now that the source has those `listed`. `is_requested` tells whether the user has asked to
    /// resynchronize a table of the job, which accepts any change of it.
    pub(crate) fn follow(
        &self,
        before: Option<&CopiedDatabase>,
        listed: Vec<ListedTable>,
        is_requested: &dyn Fn(&str) -> bool,
        ask: AskHistory<'_>,
        out: &mut Consequences,
    ) -> Result<CopiedDatabase> {
        let old = |name: &str| before.and_then(|before| before.tables.get(name));
        let existing = BTreeSet::from_iter(listed.iter().filter(|table| !table.is_denied).map(name_in_target));
        let mut now = self.select(before, listed, &existing)?;
        let Some(before) = before else { return Ok(now) };

        let is_requested = |name: &str| is_requested(&self.source.of(name)) || is_requested(&self.target.of(name));
        let histories = self.histories(before, &now, &is_requested, ask)?;
        let history = |name: &str| histories.get(name).copied().unwrap_or(TableChange::Unknown);
        for (name, table) in &mut now.tables {
            if let Some(change) = self.change(name, (old(name), table), history(name), is_requested(name), out)? {
                self.note(name, change, is_requested(name) || change == OTHER_EXCLUSIONS, out)?;
            }
        }

        for (name, old) in &before.tables {
            let Some(place) = (!now.tables.contains_key(name)).then(|| now.tables.entry(name.clone())) else { continue };
            place.or_insert(CopiedTable {
                stage: if old.stage == Stage::Gone { Stage::Gone } else { Stage::Dropped },
                ..old.clone()
            });

            if old.stage == Stage::Copied {
                let is_excluded = existing.contains(name) || !self.exclusions.includes(&old.full_name(name));
                if !is_excluded && !matches!(history(name), TableChange::Unknown | TableChange::Dropped) {
                    let message = format!("table `{}` was not dropped, but can no longer be read", self.source.of(name));
                    let hint = "grant SELECT on it again, or leave it out with EXCLUDING TABLE";
                    return Err(Diagnostic::new(Code::CapturedTableChanged, message).at(self.span).hint(hint));
                }
                out.ended.insert(self.target.of(name));
                out.resync.extend((self.behavior == Behavior::Evolve && !is_excluded).then(|| self.target.of(name)));
                self.note(name, if is_excluded { "is no longer included" } else { "was dropped" }, is_excluded, out)?;
            }
        }

        Ok(now)
    }

    /// Those of the `listed` tables that the statement means and the job can copy. `existing` has the names of all in the target.
    fn select(
        &self,
        before: Option<&CopiedDatabase>,
        mut listed: Vec<ListedTable>,
        existing: &BTreeSet<String>,
    ) -> Result<CopiedDatabase> {
        let earlier = || before.into_iter().flat_map(|before| &before.tables);
        let mut now = CopiedDatabase::default();
        let mut refused = Vec::new();
        let mut matched = Vec::new();

        // A new warning restarts the job, so this one doesn't name the tables, which others may create all the time.
        if listed.iter().any(|table| table.is_denied && self.exclusions.includes(&table.full_name())) {
            now.warnings.push(format!(
                "some tables of `{}` are not copied, as the user may not read them; `tiderace verify` names them. \
                 Grant SELECT on them, or leave them out with EXCLUDING TABLE",
                self.source
            ));
        }
        listed.retain(|table| !table.is_denied);

        // A job's names are case-insensitive.
        let in_use = earlier().filter(|(_, table)| table.stage != Stage::Gone);
        let mut spellings = BTreeMap::from_iter(in_use.map(|(name, _)| (name.to_lowercase(), name.clone())));

        // Of two tables with one name in the target, the earlier keeps it.
        let known = BTreeSet::from_iter(earlier().filter_map(|(_, old)| old.id.as_ref()));
        listed.sort_by_key(|table| table.description.schema.metadata().get(TABLE_ID).is_none_or(|id| !known.contains(id)));

        // A new table may be one of these under another name.
        let missing = earlier().filter(|(name, old)| old.stage == Stage::Copied && !existing.contains(*name));
        let of_missing = KnownColumns { copied: None, excluded: missing.flat_map(|(_, old)| old.excluded.clone()).collect() };
        let of_migrations = self.migration_tables(&listed);

        for mut table in listed {
            let name = name_in_target(&table);
            let full_name = table.full_name();
            let old = before.and_then(|before| before.tables.get(&name)).filter(|old| old.stage == Stage::Copied);
            if !self.exclusions.includes(&full_name) || old.is_none() && of_migrations.contains(&table.name) {
                continue;
            }

            let excluded =
                self.exclusions.remove_columns(&mut table, old.map(CopiedTable::known_columns).as_ref().unwrap_or(&of_missing));
            matched.extend(excluded.values().cloned());

            let mut is_taken =
                || now.tables.contains_key(&name) || *spellings.entry(name.to_lowercase()).or_insert(name.clone()) != name;
            match self
                .obstacle(&table)
                .or_else(|| is_taken().then_some("another table has its name in the target, in some letter case"))
            {
                Some(why) if before.is_none() || old.is_some() && !now.tables.contains_key(&name) => {
                    refused.push(format!("`{full_name}`: {why}"));
                }
                Some(why) => now.warnings.push(format!("table `{}` is not copied: {why}", self.source.of(&full_name))),
                None => {
                    now.warnings.extend(self.column_warnings(&table, &excluded));
                    now.tables.insert(name, CopiedTable { excluded, ..self.copied(table) });
                }
            }
        }

        let unused = self.exclusions.unused(&matched);
        now.warnings
            .extend(unused.map(|text| format!("EXCLUDING COLUMN '{text}' matches no `table.column` of `{}`", self.source)));
        self.check(&now, &refused)?;
        Ok(now)
    }

    /// Names the columns that are left out although no pattern matches them.
    fn column_warnings(&self, table: &ListedTable, excluded: &ExcludedColumns) -> Vec<String> {
        let name = self.source.of(&name_in_target(table));
        let skipped = Some(table.description.unsupported.join(", ")).filter(|names| !names.is_empty());
        let mut warnings = Vec::from_iter(skipped.map(|names| format!("these columns of `{name}` are not copied: {names}")));

        for (column, matched) in
            excluded.iter().filter(|(column, matched)| **matched != format!("{}.{column}", table.full_name()))
        {
            warnings.push(format!(
                "column `{column}` of `{name}` is not copied, as it may be the excluded `{matched}` under a new name. Exclude the new \
                 name too; or, to copy it, stop excluding the old one"
            ));
        }
        warnings
    }

    /// Why a table can't be copied, once its excluded columns are removed.
    pub(super) fn obstacle<'a>(&self, table: &'a ListedTable) -> Option<&'a str> {
        let description = &table.description;
        let columns = Vec::from_iter(description.schema.fields().iter().map(|column| column.name()));
        if table.is_denied {
            Some("the user may not read it")
        } else if description.primary_key.is_empty() {
            Some("it has no primary key")
        } else if let Some(note) = description.notes.first() {
            Some(note)
        } else if description.primary_key.iter().any(|column| description.unsupported.contains(column)) {
            Some("its primary key has a column that cannot be read")
        } else if description.primary_key.iter().any(|column| !columns.contains(&column)) {
            Some("its primary key has an excluded column")
        } else if BTreeSet::from_iter(columns.iter().map(|column| column.to_lowercase())).len() < columns.len() {
            Some("the names of two columns differ only in letter case")
        } else if !self.accepts_name(&name_in_target(table)) || !columns.iter().all(|column| self.accepts_name(column)) {
            Some("its name or that of a column is too long for the target")
        } else {
            // The names of a plan's nodes end in '#' and a number.
            table.full_name().contains('#').then_some("its name has a '#'")
        }
    }

    /// Asks about the tables whose targets could lose rows because of what a listing only suggests.
    fn histories<'a>(
        &self,
        before: &'a CopiedDatabase,
        now: &CopiedDatabase,
        is_requested: &dyn Fn(&str) -> bool,
        ask: AskHistory<'_>,
    ) -> Result<BTreeMap<&'a str, TableChange>> {
        let is_unclear = |name: &str, old: &CopiedTable| match now.tables.get(name) {
            Some(new) => new.id.is_none() && (new.defined != old.defined || new.columns != old.columns),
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

    fn check(&self, now: &CopiedDatabase, refused: &[String]) -> Result<()> {
        let source = &self.source;
        let more = refused.len().saturating_sub(NAMED_MAX);
        let (message, hint) = if !refused.is_empty() {
            let more = if more > 0 { format!("; and {more} more") } else { String::new() };
            let named = refused[..refused.len().min(NAMED_MAX)].join("; ");
            (format!("cannot copy some tables of `{source}`: {named}{more}"), "change them, or add EXCLUDING TABLE 'name|name'")
        } else if now.tables.is_empty() {
            (format!("`{source}` has no table to copy"), "check the names, and that the user may read the tables")
        } else if now.tables.len() > TABLES_MAX {
            (
                format!("`{source}` has more than {TABLES_MAX} tables to copy"),
                "divide them among jobs with INCLUDING TABLE 'pattern'",
            )
        } else {
            return Ok(());
        };
        Err(Diagnostic::new(Code::CaptureNotSetUp, message).at(self.span).hint(hint))
    }

    pub(super) fn copied(&self, table: ListedTable) -> CopiedTable {
        let name = table.full_name();
        let ListedTable { description, options, .. } = table;
        let columns = description.schema.fields().iter().map(|field| {
            let digits = time_digits(field).map(|digits| format!("({digits})")).unwrap_or_default();
            (field.name().clone(), self.declared_type(&name, field.name(), data_type_name(field.data_type()) + &digits))
        });
        let [id, columns_ever, defined] =
            [TABLE_ID, COLUMNS_EVER, DEFINED].map(|key| description.schema.metadata().get(key).cloned());

        CopiedTable {
            columns: columns.collect(),
            key: description.primary_key,
            options,
            id,
            columns_ever,
            defined,
            ..CopiedTable::default()
        }
    }

    /// What has happened to a table that is to be copied.
    fn change(
        &self,
        name: &str,
        (old, new): (Option<&CopiedTable>, &mut CopiedTable),
        history: TableChange,
        is_requested: bool,
        out: &mut Consequences,
    ) -> Result<Option<&'static str>> {
        let Some(old) = old else { return Ok(Some("is new")) };
        let stop = |what: &str, remedy: &str| {
            Diagnostic::new(Code::CapturedTableChanged, format!("table `{}` {what}", self.source.of(name)))
                .at(self.span)
                .hint(format!("{remedy} set 'resync.{name}' to any new text; or leave it out with EXCLUDING TABLE"))
        };

        let may_lose_rows = is_requested || self.behavior == Behavior::Evolve;
        if old.stage != Stage::Copied || old.id != new.id || history == TableChange::Dropped {
            if !may_lose_rows {
                return Err(stop("was created again, but its target still has the rows from before", "to replace them,"));
            }
            out.resync.push(self.source.of(name));
            return Ok(Some("was created again"));
        }

        if BTreeSet::from_iter(&old.key) != BTreeSet::from_iter(&new.key) && !is_requested {
            return Err(stop("has another primary key", "drop or rename its target, and"));
        }

        let is_dropped = |(name, _): &&(String, String)| new.columns.iter().all(|(other, _)| other != name);
        if self.behavior == Behavior::Evolve {
            new.cleared = old.cleared.iter().chain(&old.columns).filter(is_dropped).cloned().collect();
        }

        // The log has no rows for a new column's default. Another order may mean that columns have swapped their names.
        let mut earlier = old.columns.iter();
        let has_new_columns =
            new.columns_ever != old.columns_ever || !new.columns.iter().all(|column| earlier.any(|old| old == column));
        let has_new_values = history == TableChange::Rewritten || new.cleared.iter().any(|column| !old.cleared.contains(column));
        if has_new_columns || has_new_values || new.options != old.options {
            if history == TableChange::Truncated && !may_lose_rows {
                return Err(stop("was truncated, but its target still has the rows from before", "to replace them,"));
            }
            out.resync.push(self.source.of(name));
            return Ok(Some("was altered, and is read again"));
        }

        let has_lost_column =
            old.columns.iter().any(|column| !new.columns.contains(column) && !new.excluded.contains_key(&column.0));
        Ok(has_lost_column.then_some("has lost a column").or((new.excluded != old.excluded).then_some(OTHER_EXCLUSIONS)))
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

pub(super) fn name_in_target(table: &ListedTable) -> String {
    table.namespace.as_ref().map_or_else(|| table.name.clone(), |schema| format!("{schema}_{}", table.name))
}

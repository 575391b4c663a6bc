//! Which of a database's tables a statement copies, and with which columns.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::FieldRef;
use tiderace_base::types::{data_type_name, time_digits};

use super::exclusions::{ExcludedColumns, KnownColumns};
use super::statement::{Behavior, DatabaseCopy};
use super::tables::{CopiedDatabase, CopiedTable, Stage};
use crate::connect::ListedTable;
use crate::error::{Code, Diagnostic, Result};

/// The most tables that one statement copies.
const TABLES_MAX: usize = 2000;
/// Keys in the metadata of a listed table's schema, and of a column.
const TABLE_ID: &str = "tiderace.table-id";
const COLUMNS_EVER: &str = "tiderace.columns-ever";
const DEFINED: &str = "tiderace.defined";
const DATABASE_TYPE: &str = "tiderace.database-type";
/// How many tables a message names.
const NAMED_MAX: usize = 100;

/// The tables of a listing that the statement means.
pub(super) struct Selection {
    /// Those that the job can copy.
    pub database: CopiedDatabase,
    /// Why it can no longer copy some that it has begun, by their names in the target.
    pub obstacles: BTreeMap<String, String>,
}

impl DatabaseCopy {
    /// `existing` has the names in the target of all that are `listed`.
    pub(super) fn select(
        &self,
        before: Option<&CopiedDatabase>,
        mut listed: Vec<ListedTable>,
        existing: &BTreeSet<String>,
    ) -> Result<Selection> {
        let earlier = || before.into_iter().flat_map(|before| &before.tables);
        let mut now = CopiedDatabase::default();
        let mut obstacles = BTreeMap::new();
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
        let missing = earlier().filter(|(name, old)| old.stage.is_included() && !existing.contains(*name));
        let of_missing = KnownColumns { copied: None, excluded: missing.flat_map(|(_, old)| old.excluded.clone()).collect() };
        let of_migrations = self.migration_tables(&listed);

        for mut table in listed {
            let name = name_in_target(&table);
            let full_name = table.full_name();
            let old = before.and_then(|before| before.tables.get(&name)).filter(|old| old.stage.is_included());
            if !self.exclusions.includes(&full_name) || old.is_none() && of_migrations.contains(&table.name) {
                continue;
            }

            let mut all_columns = Vec::from_iter(table.description.schema.fields().iter().map(|field| field.name().clone()));
            let excluded =
                self.exclusions.remove_columns(&mut table, old.map(CopiedTable::known_columns).as_ref().unwrap_or(&of_missing));
            matched.extend(excluded.values().cloned());
            if excluded.is_empty() {
                all_columns.clear();
            }

            let is_begun = old.is_some() && !now.tables.contains_key(&name) && !obstacles.contains_key(&name);
            let mut is_taken =
                || now.tables.contains_key(&name) || *spellings.entry(name.to_lowercase()).or_insert(name.clone()) != name;
            match self
                .obstacle(&table)
                .or_else(|| is_taken().then_some("another table has its name in the target, in some letter case"))
            {
                Some(why) if before.is_none() || is_begun && self.behavior == Behavior::Exception => {
                    refused.push(format!("`{full_name}`: {why}"));
                }
                Some(why) if is_begun => drop(obstacles.insert(name, why.to_owned())),
                Some(why) => now.note_paused(self.source.of(&full_name), "is not copied", why),
                None => {
                    now.warnings.extend(self.column_warnings(&table, &excluded));
                    now.tables.insert(name, CopiedTable { excluded, all_columns, ..self.copied(table) });
                }
            }
        }

        let unused = self.exclusions.unused(&matched);
        now.warnings
            .extend(unused.map(|text| format!("EXCLUDING COLUMN '{text}' matches no `table.column` of `{}`", self.source)));
        if now.tables.is_empty() {
            refused.extend(obstacles.iter().map(|(name, why)| format!("`{name}`: {why}")));
        }
        self.check(&now, &refused)?;
        Ok(Selection { database: now, obstacles })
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
        let is_refused_in_key =
            |column: &FieldRef| description.primary_key.contains(column.name()) && !self.accepts_key(&table.full_name(), column);
        if table.is_denied {
            Some("the user may not read it")
        } else if description.primary_key.is_empty() && !self.can_reload() {
            Some("it has no primary key")
        } else if let Some(note) = description.notes.first() {
            Some(note)
        } else if description.primary_key.iter().any(|column| description.unsupported.contains(column)) {
            Some("its primary key has a column that cannot be read")
        } else if description.primary_key.iter().any(|column| !columns.contains(&column)) {
            Some("its primary key has an excluded column")
        } else if description.schema.fields().iter().any(is_refused_in_key) {
            Some("its primary key has a floating-point column, by which the target can't find a row")
        } else if columns.is_empty() {
            Some("it has no column to copy")
        } else if BTreeSet::from_iter(columns.iter().map(|column| column.to_lowercase())).len() < columns.len() {
            Some("the names of two columns differ only in letter case")
        } else if !self.accepts_name(&name_in_target(table)) || !columns.iter().all(|column| self.accepts_name(column)) {
            Some("its name or that of a column is too long for the target, or has a character that it refuses")
        } else {
            // The names of a plan's nodes end in '#' and a number.
            table.full_name().contains('#').then_some("its name has a '#'")
        }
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

        let kept_types = description.schema.fields().iter().filter_map(|field| {
            let kind =
                field.metadata().get(DATABASE_TYPE).filter(|kind| field.data_type().is_string() && self.keeps_type(kind))?;
            (!self.is_copied_as_text(&name, field.name())).then(|| (field.name().clone(), kind.clone()))
        });

        CopiedTable {
            columns: columns.collect(),
            kept_types: kept_types.collect(),
            former_columns: Some(BTreeSet::new()),
            is_stateless: true,
            key: description.primary_key,
            options,
            id,
            columns_ever,
            defined,
            ..CopiedTable::default()
        }
    }
}

pub(super) fn name_in_target(table: &ListedTable) -> String {
    table.namespace.as_ref().map_or_else(|| table.name.clone(), |schema| format!("{schema}_{}", table.name))
}

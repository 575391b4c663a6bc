//! The logged changes that make foreign keys change a table's rows. The log has only those causes, not their effects.

use std::collections::{BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use crate::binlog::{Layout, RowsEvent, TableMap};
use crate::client::{Attempt, Connection, literal};
use crate::rows::Row;

const ACTIONS: [&str; 2] = ["CASCADE", "SET NULL"];

/// A kind of change of a table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cause {
    pub database: String,
    pub table: String,
    /// The column that gets another value; `None` for a delete.
    column: Option<String>,
}

/// What a foreign key makes of a change of its parent.
struct Action {
    cause: Cause,
    effect: Cause,
}

/// The actions in each database, which are read when they are first needed.
#[derive(Default)]
pub struct ForeignKeys {
    actions: HashMap<String, Vec<Action>>,
}

impl ForeignKeys {
    /// All changes that lead to one of this table, through any number of keys.
    pub fn causes(&mut self, connection: &mut Connection, database: &str, table: &str) -> Attempt<BTreeSet<Cause>> {
        let direct = self.of(connection, database)?.iter().filter(|action| action.effect.table == table);
        let mut open = Vec::from_iter(direct.map(|action| action.cause.clone()));
        let mut causes = BTreeSet::new();
        while let Some(change) = open.pop() {
            if causes.insert(change.clone()) {
                let earlier = self.of(connection, &change.database)?.iter().filter(|action| action.effect == change);
                open.extend(earlier.map(|action| action.cause.clone()));
            }
        }
        Ok(causes)
    }

    fn of(&mut self, connection: &mut Connection, database: &str) -> Attempt<&[Action]> {
        if !self.actions.contains_key(database) {
            self.actions.insert(database.to_owned(), read_actions(connection, database)?);
        }
        Ok(&self.actions[database])
    }
}

fn read_actions(connection: &mut Connection, database: &str) -> Attempt<Vec<Action>> {
    let schema = literal(database);
    let rules = connection.rows(&format!(
        "SELECT table_name, constraint_name, update_rule, delete_rule FROM information_schema.referential_constraints \
         WHERE constraint_schema = {schema}"
    ))?;
    let rules =
        HashMap::<_, _>::from_iter(rules.into_iter().map(|[table, key, update, delete]| ((table, key), [update, delete])));

    let mut actions = Vec::new();
    for [table, key, column, parent_database, parent, parent_column] in connection.rows(&format!(
        "SELECT table_name, constraint_name, column_name, referenced_table_schema, referenced_table_name, referenced_column_name \
         FROM information_schema.key_column_usage WHERE table_schema = {schema} AND referenced_table_name IS NOT NULL"
    ))? {
        let Some([on_update, on_delete]) = rules.get(&(table.clone(), key)) else { continue };
        let of_parent = |column| Cause { database: parent_database.clone(), table: parent.clone(), column };
        let of_child = |column| Cause { database: database.to_owned(), table: table.clone(), column };
        let column = Some(column.to_lowercase());

        if ACTIONS.contains(&on_update.as_str()) {
            actions.push(Action { cause: of_parent(Some(parent_column.to_lowercase())), effect: of_child(column.clone()) });
        }
        if ACTIONS.contains(&on_delete.as_str()) {
            actions.push(Action { cause: of_parent(None), effect: of_child(column.filter(|_| on_delete != "CASCADE")) });
        }
    }

    Ok(actions)
}

/// Finds a table's causes among the rows of one table map.
pub struct Watch {
    on_delete: bool,
    /// That of the columns whose updates count, if there are any.
    layout: Option<Result<Layout, String>>,
}

impl Watch {
    /// `causes` are those in the table of `map`. `None` if there are none.
    pub fn new(map: &TableMap<'_>, causes: &[&Cause], charsets: &HashMap<usize, String>) -> Option<Self> {
        let columns = Vec::from_iter(causes.iter().filter_map(|cause| cause.column.as_deref()));
        let layout = (!columns.is_empty()).then(|| Layout::new(map, &columns, &BTreeSet::new(), charsets));
        (!causes.is_empty()).then_some(Self { on_delete: columns.len() < causes.len(), layout })
    }

    /// Rows that can't be read count as a cause.
    pub fn finds_cause(&self, event: &RowsEvent<'_>) -> bool {
        match (event.weights, &self.layout) {
            ([weight], _) => self.on_delete && *weight < 0,
            (_, None) => false,
            (_, Some(Ok(layout))) if event.is_full => keeps_values(layout, event) != Some(true),
            (_, Some(_)) => true,
        }
    }
}

fn keeps_values(layout: &Layout, update: &RowsEvent<'_>) -> Option<bool> {
    let mut input = update.rows;
    let mut old = Row::default();
    let mut new = Row::default();
    while !input.0.is_empty() {
        layout.read(&mut input, &mut old)?;
        layout.read(&mut input, &mut new)?;
        if old.bytes != new.bytes || old.cells != new.cells {
            return Some(false);
        }
    }
    Some(true)
}

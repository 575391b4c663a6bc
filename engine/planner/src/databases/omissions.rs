//! What a source has now, and its copy leaves out.

use super::selection::name_in_target;
use super::statement::DatabaseCopy;
use super::tables::{CopiedDatabase, CopiedTable, Stage};
use crate::connect::ListedTable;

impl DatabaseCopy {
    /// For each omission, the target's name in the job and a sentence. What the statement excludes is none.
    pub(crate) fn omissions(&self, database: &CopiedDatabase, listed: Vec<ListedTable>) -> Vec<(String, String)> {
        let mut omissions = Vec::new();
        let of_migrations = self.migration_tables(&listed);
        let is_meant = |table: &ListedTable| self.exclusions.includes(&table.full_name()) && !of_migrations.contains(&table.name);
        for mut table in listed.into_iter().filter(is_meant) {
            let name = name_in_target(&table);
            let copied = database.tables.get(&name).filter(|copied| copied.stage == Stage::Copied && copied.is_of(&table));
            self.exclusions.remove_columns(&mut table, &copied.map(CopiedTable::known_columns).unwrap_or_default());
            let sentences = match copied {
                Some(copied) if !table.is_denied => self.omitted_columns(copied, table),
                _ if let Some(reason) = database.paused.get(&self.source.of(&name)) => vec![reason.clone()],
                _ => {
                    let why = self.obstacle(&table).unwrap_or("the job has not taken it up");
                    vec![format!("table `{}` is not copied: {why}", self.source.of(&table.full_name()))]
                }
            };
            omissions.extend(sentences.into_iter().map(|sentence| (self.target.of(&name), sentence)));
        }

        omissions
    }

    fn omitted_columns(&self, copied: &CopiedTable, table: ListedTable) -> Vec<String> {
        let unsupported = table.description.unsupported.iter();
        let mut sentences =
            Vec::from_iter(unsupported.map(|name| format!("column `{name}` is not copied: the job cannot read it")));
        for (name, kind) in self.copied(table).columns {
            match copied.columns.iter().find(|(known, _)| *known == name) {
                None => sentences.push(format!("column `{name}` is not copied: the job has not taken it up")),
                Some((_, known)) if *known != kind => {
                    sentences.push(format!("column `{name}` is now {kind}, but the job reads it as {known}"));
                }
                Some(_) => {}
            }
        }

        sentences
    }
}

impl CopiedTable {
    /// Tables of two schemas may have one name in the target.
    fn is_of(&self, table: &ListedTable) -> bool {
        table.options.iter().filter(|(key, _)| key.ends_with("-name")).all(|option| self.options.contains(option))
    }
}

//! Applies the OPTIONS hints of a job. Each distinct set of options with which a table is used is a *variant* of it.
//!
//! The first variant keeps the table's name, so moving an option between WITH and a hint keeps the state. The others become tables
//! of their own: `t@2`, `t@3`.

use std::collections::BTreeMap;

use sqlparser::ast::{Ident, ObjectName};

use super::references::{self, Access, Mode};
use crate::connect::table_options::ON_ERROR;
use crate::connect::{Connectors, Options};
use crate::error::{Code, Diagnostic, Result, Span};
use crate::parse::ast::{CreateTable, Statement, StatementKind};
use crate::parse::{names, options_hint};
use crate::settings::OnError;
use crate::settings::roles::state_options;

/// The maximum number of variants of a table.
const VARIANTS_MAX: usize = 1000;

/// A place where a table is read or written.
pub(super) struct Use {
    access: Access,
    hint: Option<Options>,
    span: Option<Span>,
}

struct Variants {
    table: String,
    declared: Options,
    all: Vec<Options>,
}

/// Replaces hints with variants. Returns what they add to the job's identity, which is empty if they only tune tables.
pub(super) fn apply_hints(
    statements: &mut Vec<Statement>,
    connectors: &Connectors,
    config: &BTreeMap<String, String>,
) -> Result<String> {
    if !has_hints(statements)? {
        return Ok(String::new());
    }

    let mut uses: BTreeMap<usize, Vec<Use>> = BTreeMap::new();
    visit_uses(statements, &mut |table, name, access| {
        let span = names::span(name);
        let hint = options_hint::take(&mut name.clone())?;
        uses.entry(table).or_default().push(Use { access, hint, span });
        Ok(())
    })?;

    let dead_letters = dead_letter_tables(statements, uses.values().flatten(), config);
    let mut tables = BTreeMap::new();
    let mut identity = String::new();
    for (at, uses) in &uses {
        let StatementKind::CreateTable(create) = &statements[*at].kind else { continue };
        let variants = Variants::of(create, uses, &dead_letters, connectors)?;
        identity += &variants.identity(uses);
        tables.insert(*at, variants);
    }

    visit_uses(statements, &mut |table, name, _| {
        let hint = options_hint::take(name)?;
        tables[&table].rename(name, hint.as_ref());
        Ok(())
    })?;

    for (at, variants) in tables.iter().rev() {
        let created = variants.statements(&statements[*at]);
        statements.splice(*at..=*at, created);
    }

    Ok(identity)
}

fn has_hints(statements: &mut [Statement]) -> Result<bool> {
    let mut found = false;
    for statement in statements {
        references::visit(&mut statement.kind, Mode::Job, &mut |name, _| {
            found |= options_hint::marker_of(name).is_some();
            Ok(())
        })?;
    }
    Ok(found)
}

/// Visits each read and write of a table, with the index of the statement that created the table.
fn visit_uses(statements: &mut [Statement], each: &mut impl FnMut(usize, &mut ObjectName, Access) -> Result<()>) -> Result<()> {
    // Views have no index.
    let mut relations: Vec<(String, Option<usize>)> = Vec::new();
    let find = |relations: &[(String, Option<usize>)], name: &ObjectName| {
        names::position(names::last_ident(name)?, relations.iter().map(|(known, _)| known.as_str()))
    };
    for (at, statement) in statements.iter_mut().enumerate() {
        references::visit(&mut statement.kind, Mode::Job, &mut |name, access| {
            // As in the binder, even a quoted name in FROM may differ in letter case.
            let unquoted = (access == Access::Read).then(|| ObjectName::from(vec![Ident::new(names::last(name))]));
            let found = find(&relations, unquoted.as_ref().unwrap_or(name));
            match (access, found.and_then(|found| relations[found].1)) {
                (Access::Drop, _) => drop(found.map(|found| relations.remove(found))),
                (Access::Read | Access::Write, Some(table)) => each(table, name, access)?,
                _ if options_hint::marker_of(name).is_some() => {
                    return Err(options_hint::not_a_table(&names::last(name)).at(names::span(name)));
                }
                _ => {}
            }

            Ok(())
        })?;

        let (name, keeps_old, table) = match &statement.kind {
            StatementKind::CreateTable(create) => (&create.name, create.if_not_exists, Some(at)),
            StatementKind::CreateView(create) => (&create.name, create.if_not_exists, None),
            _ => continue,
        };

        match find(&relations, name) {
            Some(_) if keeps_old => {}
            Some(old) => relations[old] = (names::last(name), table),
            None => relations.push((names::last(name), table)),
        }
    }

    Ok(())
}

/// The names in all values `dead_letter(name)`. These tables are written without a hint.
pub(super) fn dead_letter_tables<'u>(
    statements: &[Statement],
    uses: impl Iterator<Item = &'u Use>,
    config: &BTreeMap<String, String>,
) -> Vec<String> {
    let policy = |options: &Options| options.iter().find(|(key, _)| *key == ON_ERROR).map(|(_, value)| value.into_owned());
    let in_statements = statements.iter().filter_map(|statement| match &statement.kind {
        StatementKind::CreateTable(create) => policy(&create.options),
        StatementKind::CreateSink(create) => policy(&create.options),
        StatementKind::Set(set) => Some(set.value.clone()),
        _ => None,
    });

    let values = in_statements.chain(uses.filter_map(|one| policy(one.hint.as_ref()?))).chain(config.values().cloned());
    let table = |value: String| match OnError::parse(&value)? {
        OnError::DeadLetter(table) => Some(table),
        OnError::Fail | OnError::Skip => None,
    };
    values.filter_map(table).collect()
}

impl Variants {
    fn of(create: &CreateTable, uses: &[Use], dead_letters: &[String], connectors: &Connectors) -> Result<Self> {
        let table = names::last(&create.name);
        let mut declared = create.options.clone();
        declared.set_connectors(connectors);

        let gets_dead_letters =
            dead_letters.iter().any(|name| name.eq_ignore_ascii_case(&table) || super::is_short_for(name, &table));
        let mut variants = Self { all: Vec::from_iter(gets_dead_letters.then(|| declared.clone())), table, declared };

        // A sink keeps the table's name, or else the readers without a hint do.
        let mut ordered = Vec::from_iter(uses);
        ordered.sort_by_key(|one| (one.access, one.hint.is_some()));
        for one in ordered {
            variants.add(one).map_err(|error| error.at(one.span))?;
        }

        Ok(variants)
    }

    fn add(&mut self, one: &Use) -> Result<()> {
        if self.position(one.hint.as_ref()).is_some() {
            return Ok(());
        }

        // Two sinks on one target would overwrite each other's keys.
        if one.access == Access::Write && !self.all.is_empty() {
            return Err(Diagnostic::new(Code::Unsupported, format!("`{}` is written with different options", self.table))
                .hint("give each INSERT the same OPTIONS hint, or create a table for each target"));
        }

        if self.all.len() >= VARIANTS_MAX {
            let message = format!("`{}` has more than {VARIANTS_MAX} different OPTIONS hints", self.table);
            return Err(Diagnostic::new(Code::QueryTooLarge, message));
        }

        self.all.push(self.options(one.hint.as_ref()));
        Ok(())
    }

    fn options(&self, hint: Option<&Options>) -> Options {
        hint.into_iter().fold(self.declared.clone(), Options::overridden_by)
    }

    fn position(&self, hint: Option<&Options>) -> Option<usize> {
        let options = self.options(hint);
        self.all.iter().position(|variant| variant.iter().eq(options.iter()))
    }

    /// Makes `name` refer to the variant with these options.
    fn rename(&self, name: &mut ObjectName, hint: Option<&Options>) {
        if let Some((index @ 1.., written)) = self.position(hint).zip(names::last_ident(name)) {
            let variant = Ident::with_quote_and_span('"', written.span, format!("{}@{}", self.table, index + 1));
            *name = ObjectName::from(vec![variant]);
        }
    }

    /// A copy of the table's statement for each variant.
    fn statements(&self, original: &Statement) -> Vec<Statement> {
        let copy = |options: &Options| {
            let mut statement = original.clone();
            if let StatementKind::CreateTable(create) = &mut statement.kind {
                self.rename(&mut create.name, Some(options));
                // A variant must not be mistaken for an existing table of its name.
                create.if_not_exists &= names::last(&create.name) == self.table;
                create.options = options.clone();
            }
            statement
        };
        self.all.iter().map(copy).collect()
    }

    /// A line for each use that has another variant than the first, or whose hint changes what the state means.
    fn identity(&self, uses: &[Use]) -> String {
        let declared = state_options(&self.declared);
        let line = |(number, one): (usize, &Use)| {
            let variant = self.position(one.hint.as_ref())?;
            let mut changed = state_options(&self.all[variant]);
            changed.retain(|key, value| declared.get(key) != Some(value));
            (variant > 0 || !changed.is_empty()).then(|| format!("{:?} use {number} variant {variant} {changed:?}\n", self.table))
        };
        uses.iter().enumerate().filter_map(line).collect()
    }
}

//! The `s3.*` settings, which are defaults for the options of tables.

use std::collections::BTreeMap;

use super::assignments::Assignments;
use crate::connect::s3::add_setting;
use crate::error::{Code, Diagnostic, Result};
use crate::parse::ast::{Statement, StatementKind};

/// The settings that are given outside of the SQL. [`Settings`](super::Settings) reports invalid ones.
pub(crate) fn configured(config: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    for (key, value) in config {
        let _reported = add_setting(&mut settings, key, value);
    }
    settings
}

/// The settings of all tables of a job, wherever its `SET` statements are. A change midway is refused: it is meant for some
/// tables only, and the others would go to the wrong service.
pub(crate) fn of_job(config: &BTreeMap<String, String>, statements: &[Statement]) -> Result<BTreeMap<String, String>> {
    let mut settings = BTreeMap::new();
    let mut assignments = Assignments::default();
    for statement in statements {
        let before = settings.clone();
        match &statement.kind {
            StatementKind::Set(set) if add_setting(&mut settings, &set.key, &set.value).unwrap_or(false) => assignments.add(set),
            StatementKind::Reset(one) => {
                settings = configured(&assignments.reset(one.as_ref())?.into_iter().map(|set| (set.key, set.value)).collect());
            }
            _ => {}
        }

        if let Some((key, _)) = before.iter().find(|(key, value)| settings.get(*key) != Some(value)) {
            return Err(Diagnostic::new(
                Code::InvalidConfig,
                format!("setting '{key}' applies to the whole job and cannot change"),
            )
            .at(statement.span)
            .hint("give it as an option of each table instead"));
        }
    }

    Ok(configured(config).into_iter().chain(settings).collect())
}

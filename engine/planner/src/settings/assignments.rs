//! The `SET` statements in effect. Some settings change others, so `RESET` starts from the defaults and repeats those that remain.

use std::collections::BTreeMap;

use super::{Settings, flink};
use crate::connect::s3::add_setting;
use crate::error::{Code, Result};
use crate::parse::ast::Set;

/// The last statement for each setting, in order.
#[derive(Debug, Default)]
pub(crate) struct Assignments(Vec<Set>);

impl Assignments {
    pub(crate) fn add(&mut self, set: &Set) {
        self.0.retain(|earlier| !assigns(earlier, &set.key));
        self.0.push(set.clone());
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Set> {
        self.0.iter()
    }

    /// Forgets one setting, or all. Returns the statements that remain.
    pub(crate) fn reset(&mut self, one: Option<&Set>) -> Result<Vec<Set>> {
        // The empty value may be invalid; only an unknown key matters.
        if let Some(Err(error)) = one.map(|one| Settings::default().set(&one.key, "", Some(one.key_span)))
            && error.code == Code::UnsupportedSetting
        {
            return Err(error);
        }
        self.0.retain(|set| one.is_some_and(|one| !assigns(set, &one.key)));
        Ok(self.0.clone())
    }
}

/// Whether `key` is any of the names of the statement's setting.
fn assigns(set: &Set, key: &str) -> bool {
    let main_name = |key: &str| {
        let key = flink::own_key(key).unwrap_or(key);
        let mut s3 = BTreeMap::new();
        let _reported = add_setting(&mut s3, key, &set.value);
        s3.into_keys().next().unwrap_or_else(|| key.to_ascii_lowercase())
    };
    main_name(&set.key) == main_name(key)
}

//! Editions: versioned rules for the types and values of expressions.
//!
//! State is only valid for the expressions that produced it: a sum of DECIMAL(38, 5) can't continue as one of DECIMAL(38, 16),
//! and a retraction must equal the row that was emitted. So when a type or value of expressions is corrected, a job with older
//! state is planned as before, until it restarts without state.

use std::any::Any;

use datafusion::common::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};
use datafusion::common::{DataFusionError, Result};

/// An edition. Checkpoints record the edition that produced their state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Edition {
    /// For checkpoints that record no edition. Numbers have DataFusion's types.
    First,
    /// Numbers follow PostgreSQL's rules.
    #[default]
    Second,
}

impl Edition {
    /// The edition that `options` plan for.
    pub(crate) fn of(options: &ConfigOptions) -> Self {
        options.extensions.get::<Self>().copied().unwrap_or_default()
    }
}

impl ConfigExtension for Edition {
    const PREFIX: &'static str = "tiderace";
}

impl ExtensionOptions for Edition {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(*self)
    }

    fn set(&mut self, key: &str, _value: &str) -> Result<()> {
        Err(DataFusionError::Configuration(format!("unknown setting {key}")))
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        Vec::new()
    }
}

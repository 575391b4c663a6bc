//! `CREATE FUNCTION` in a batch session.

use super::BatchSession;
use crate::bind::context::Session;
use crate::bind::user_functions::define::define;
use crate::error::{Diagnostic, Result};
use crate::parse::statement::function::FunctionDefinition;
use crate::settings::edition::Edition;
use crate::settings::logical_rules::LogicalRules;
use crate::user_functions::Provided;
use crate::user_functions::modules::Modules;

impl BatchSession {
    /// A body is bound as in a job.
    pub(super) fn define(&mut self, function: &FunctionDefinition) -> Result<()> {
        let mut session = Session::new(Edition::default(), LogicalRules::new(self.version)).map_err(Diagnostic::internal)?;
        session.set_zone(self.settings.zone);
        session.functions = self.functions.clone();
        // In a shell, CREATE OR REPLACE reads a module that was built again.
        session.functions.modules = Modules::default();
        define(&mut session, function, &Provided::default())?;
        self.functions = session.functions;
        Ok(())
    }
}

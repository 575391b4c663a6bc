//! `CREATE CONNECTION`: options that several tables and catalogs share.

use sqlparser::ast::Ident;

use crate::connect::table_options::{options_of, unknown_options};
use crate::connect::{Connectors, Options};
use crate::error::{Code, Diagnostic, Result};
use crate::parse::ast::StatementKind;
use crate::parse::names;
use crate::parse::statement::options::CONNECTION;
use crate::parse::tokens::span_of;

const CONNECTIONS_MAX: usize = 1000;

/// Each with its connector among its options.
#[derive(Debug, Default)]
pub(super) struct Connections(Vec<(String, Options)>);

impl Connections {
    pub(super) fn create(&mut self, name: &Ident, options: &Options, if_not_exists: bool, connectors: &Connectors) -> Result<()> {
        let key = if options.contains("connector") { "connector" } else { "type" };
        let connector =
            options.required(key).map_err(|error| error.hint("name the connector of its tables: 'type' = 'kafka'"))?;
        connectors.require(connector).map_err(|error| error.at(options.span(key)))?;

        let mut options = options.clone().without(&[key]).with("connector", connector);
        options.set_connectors(connectors);
        unknown_options(&options).into_iter().next().map_or(Ok(()), Err)?;
        if self.0.iter().any(|(known, _)| known.eq_ignore_ascii_case(&name.value)) {
            let error = Diagnostic::new(Code::DuplicateName, format!("connection `{}` already exists", name.value));
            return if if_not_exists {
                Ok(())
            } else {
                Err(error.at(span_of(name.span)).hint("choose another name, or add IF NOT EXISTS"))
            };
        }

        if self.0.len() == CONNECTIONS_MAX {
            return Err(Diagnostic::new(Code::InvalidArgument, format!("the job has more than {CONNECTIONS_MAX} connections")));
        }

        self.0.push((name.value.clone(), options));
        Ok(())
    }

    /// The connection that `options` name.
    fn named_in(&self, options: &Options) -> Result<Option<&Options>> {
        let Some((_, name)) = options.iter().find(|(key, _)| *key == CONNECTION) else { return Ok(None) };
        let known = Vec::from_iter(self.0.iter().map(|(name, _)| name.as_str()));
        let at = names::position(&Ident::new(&*name), known.iter().copied()).ok_or_else(|| {
            let available = if known.is_empty() { String::new() } else { format!("; available: {}", known.join(", ")) };
            Diagnostic::new(Code::UnknownConnection, format!("connection `{name}` does not exist"))
                .at(options.span(CONNECTION))
                .hint(format!("add CREATE CONNECTION before this statement, or include the file that has it{available}"))
        })?;
        Ok(Some(&self.0[at].1))
    }

    /// A catalog's options with those of its connection.
    pub(super) fn for_catalog(&self, own: &Options) -> Result<Options> {
        let Some(shared) = self.named_in(own)? else { return Ok(own.clone()) };
        let options = Options::default().with("type", shared.required("connector")?).overridden_by(shared);
        Ok(options.without(&["connector"]).overridden_by(own).without(&[CONNECTION]))
    }

    /// Adds the options of its connection to the table that a statement creates.
    pub(super) fn apply(&self, kind: &mut StatementKind, connectors: &Connectors) -> Result<()> {
        let Some((_, own)) = super::created_table(kind).filter(|(_, own)| own.contains(CONNECTION)) else { return Ok(()) };
        own.set_connectors(connectors);

        // A program's connector may have an option of this name.
        if !options_of(own).iter().any(|spec| spec.key == CONNECTION)
            && let Some(shared) = self.named_in(own)?
        {
            let all = Options::default().overridden_by(shared).overridden_by(own).without(&[CONNECTION]);
            // One connection serves both sources and sinks.
            let is_for_one_side =
                |key: &&str| !own.contains(key) && ["scan.", "sink.", "lookup."].iter().any(|side| key.starts_with(side));
            for key in shared.iter().map(|(key, _)| key).filter(is_for_one_side) {
                all.pass_over(key);
            }
            *own = all;
        }

        Ok(())
    }
}

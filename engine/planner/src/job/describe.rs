//! Looks up tables in one of a job's catalogs, for `tiderace schema`.

use sqlparser::ast::ObjectName;
use sqlparser::parser::{Parser, ParserError};

use super::planner::Planner;
use crate::connect::{ListedTable, Options};
use crate::error::{Code, Diagnostic, Diagnostics, Result};
use crate::infer::{self, FoundTable};
use crate::normalize;
use crate::parse::ast::StatementKind;
use crate::parse::dialect::TideraceDialect;
use crate::parse::script::expect_end;
use crate::parse::statement::catalog::ICEBERG;
use crate::qualify::namespaces::Namespaces;
use crate::settings::s3;

impl Planner {
    /// Asks a catalog that `sql` creates for the table `name`, or for the tables of the database `name`. Unlike planning, this
    /// does I/O. Returns each table with its full name as SQL.
    #[doc(hidden)]
    pub fn describe_tables(&self, sql: &str, name: &str) -> Result<Vec<(String, FoundTable)>, Diagnostics> {
        let name = table_name(name)?;
        let statements = normalize::parse(sql, &self.variables)?.statements;
        let settings = s3::of_job(&self.config, &statements)?;

        let mut namespaces = Namespaces::for_job();
        for statement in statements
            .into_iter()
            .filter(|statement| matches!(&statement.kind, StatementKind::Catalog(own) if own.copy.is_none()))
        {
            namespaces.resolve(statement, &self.connectors)?;
        }

        let database = namespaces.locate_database(&name);
        let is_database = database.is_some();

        // The name has no position in `sql`.
        let (name, mut options) =
            database.map_or_else(|| namespaces.locate(&name), Ok).map_err(|error| Diagnostic { span: None, ..error })?;
        options.set_connectors(&self.connectors);
        options.set_settings(&settings);

        let missing = options.resolve(&self.secrets);
        if !missing.is_empty() {
            return Err(Diagnostics(missing));
        }

        let redacted = |error| self.secrets.redact_diagnostic(error);
        if options.text("connector") == Some(ICEBERG) {
            let table = infer::describe(&name, &options).map_err(redacted)?;
            return Ok(vec![(name, table)]);
        }

        let declare = |table: ListedTable| {
            let name = if is_database { format!("{name}.{}", infer::quoted(&table.full_name())) } else { name.clone() };
            let (_, inherited) = namespaces.locate(&table_name(&name)?)?;
            let own = table.options.into_iter().filter(|(key, value)| inherited.text(key) != Some(value));
            let table = infer::declare(&name, table.description, &Options::new(own.map(|(key, value)| (key, value, None))));
            Ok((name, table))
        };
        Ok(infer::list(&options).map_err(redacted)?.into_iter().map(declare).collect::<Result<_>>()?)
    }
}

fn table_name(text: &str) -> Result<ObjectName> {
    let parse = || -> Result<ObjectName, ParserError> {
        let mut parser = Parser::new(&TideraceDialect).try_with_sql(text)?;
        let name = parser.parse_object_name(false)?;
        expect_end(&parser).map(|()| name)
    };
    let error = || Diagnostic::new(Code::Syntax, format!("`{text}` is not the name of a table"));
    parse().map_err(|_| error().hint("write catalog.database.table"))
}

//! The statement, which stands for a source, a sink and an INSERT for each table.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use arrow::datatypes::Field;
use regex::Regex;

use super::exclusions::{Exclusions, whole};
use super::tables::{CopiedDatabase, CopiedDatabases, CopiedTable, Stage};
use crate::connect::column_type::POSTGRES_KEPT_TYPES;
use crate::connect::copy::{CopyOptions, ReplacedValues, is_number};
use crate::connect::jdbc::{Delivery, SCHEMA_EVOLUTION};
use crate::connect::table_options::ON_ERROR;
use crate::connect::{Connectors, ListedTable, Options, Secrets};
use crate::error::{Code, Diagnostic, Result, Span};
use crate::infer::quoted;
use crate::normalize;
use crate::parse::ast::{Statement, StatementKind};
use crate::parse::statement::catalog::CopyClause;
use crate::settings::roles::state_options;

pub(crate) const BEHAVIOR: &str = "schema.change.behavior";
pub(crate) const MYSQL_CDC: &str = "mysql-cdc";
pub(crate) const POSTGRES_CDC: &str = "postgres-cdc";
const TEXT_COLUMNS: &str = "columns.as-text";
const TYPE_WIDENING: &str = "delta.enableTypeWidening";
const COLUMN_MAPPING: &str = "delta.columnMapping.mode";
const FORMAT_VERSION: &str = "format-version";
const TABLE_PATH: &str = "table-path";
const CHANGELOG_MODE: &str = "changelog-mode";
const POSTGRES_NAME_BYTES_MAX: usize = 63;
const MYSQL_NAME_LETTERS_MAX: usize = 64;
const MYSQL_NAME_LETTER_BYTES_MAX: usize = 3;
/// The options that name one table.
const OF_TABLE: [&str; 4] = ["connector", "table-name", "database-name", "catalog-table"];

/// What a change of the source's tables does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behavior {
    /// All but drops reach the target.
    Lenient,
    /// Drops remove their values from the target, too.
    Evolve,
    /// The job stops.
    Exception,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetKind {
    Iceberg,
    Delta,
    Postgres,
    Mysql,
}

/// A database of a catalog.
#[derive(Clone, Debug)]
pub(crate) struct DatabaseName {
    pub catalog: String,
    pub database: String,
}

impl DatabaseName {
    fn sql(&self, table: &str) -> String {
        [self.catalog.as_str(), &self.database, table].map(quoted).join(".")
    }

    /// The table's name in the job.
    pub(crate) fn of(&self, table: &str) -> String {
        format!("{self}.{table}")
    }
}

impl std::fmt::Display for DatabaseName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.catalog, self.database)
    }
}

/// One such statement.
#[derive(Clone, Debug)]
pub(crate) struct DatabaseCopy {
    pub(crate) source: DatabaseName,
    pub(crate) target: DatabaseName,
    /// All options of the sources but those that name a table.
    pub(crate) source_options: Options,
    pub(crate) behavior: Behavior,
    pub(crate) span: Span,
    kind: TargetKind,
    /// On top of those of the target's catalog.
    sink_options: Options,
    pub(super) exclusions: Exclusions,
    text_columns: Option<Regex>,
}

impl DatabaseCopy {
    /// `of_catalog` has the options that the source's catalog gives to the tables of its database.
    pub(crate) fn new(
        source: DatabaseName,
        of_catalog: Options,
        target: DatabaseName,
        kind: TargetKind,
        clause: &CopyClause,
        options: &Options,
        span: Span,
    ) -> Result<Self> {
        let hint = clause.hint()?;
        for options in [&hint, options] {
            if let Some(key) = OF_TABLE.into_iter().find(|key| options.contains(key)) {
                return Err(options.invalid(key, "is set for each table by the statement").hint("remove the option"));
            }
        }

        if kind == TargetKind::Delta {
            options.required(TABLE_PATH).map_err(|error| error.hint("name the folder that gets a Delta table for each table"))?;
        }

        let behavior = match options.choice(BEHAVIOR, &["lenient", "evolve", "exception"])? {
            Some("evolve") => Behavior::Evolve,
            Some("exception") => Behavior::Exception,
            _ => Behavior::Lenient,
        };

        Ok(Self {
            source_options: of_catalog.overridden_by(&hint),
            sink_options: Options::default()
                .with(SCHEMA_EVOLUTION, "true")
                .overridden_by(options)
                .without(&[BEHAVIOR, TEXT_COLUMNS]),
            exclusions: Exclusions::new(clause)?,
            text_columns: options.parsed(TEXT_COLUMNS, "a regular expression for table.column", |text| whole(text).ok())?,
            source,
            target,
            kind,
            behavior,
            span,
        })
    }

    /// Fails if one of the job's `others` would declare the same tables.
    pub(crate) fn check_beside(&self, others: &[Self]) -> Result<()> {
        let names = |copy: &Self| [copy.source.to_string(), copy.target.to_string()];
        let mut all = Vec::from_iter(others.iter().chain([self]).flat_map(names));
        all.sort();
        let Some(twice) = all.windows(2).find(|pair| pair[0] == pair[1]) else { return Ok(()) };

        Err(Diagnostic::new(
            Code::DuplicateName,
            format!("database `{}` is already the source or the target of a copy", twice[0]),
        )
        .hint("give each copy a target of its own; to read a database twice, create a second catalog for it"))
    }

    /// Identifies it in checkpoints.
    pub(crate) fn key(&self) -> String {
        format!("{} to {}", self.source, self.target)
    }

    /// Prepares it for listing tables. Returns an error for each missing secret.
    pub(crate) fn resolve(&mut self, secrets: &Secrets, connectors: &Connectors) -> Vec<Diagnostic> {
        self.source_options.set_connectors(connectors);
        self.source_options.resolve(secrets)
    }

    /// What the user must know of its tables.
    pub(crate) fn notes(&self, databases: &CopiedDatabases) -> Vec<Diagnostic> {
        let warnings = databases.get(&self.key()).into_iter().flat_map(|database| &database.warnings);
        warnings.map(|text| Diagnostic::new(Code::CaptureNotSetUp, text).at(self.span)).collect()
    }

    /// What the statement's hint adds to the job's identity.
    pub(crate) fn identity(&self) -> String {
        format!("{} {:?}\n", self.key(), state_options(&self.source_options))
    }

    /// The tables that are listed only because a migration is running.
    pub(super) fn migration_tables(&self, listed: &[ListedTable]) -> BTreeSet<String> {
        let is_mysql = self.source_options.text("connector") == Some(MYSQL_CDC);
        if is_mysql { self.exclusions.of_migrations(listed) } else { BTreeSet::new() }
    }

    /// `None` if the sources start without a load.
    fn copy_options(&self) -> Option<CopyOptions> {
        // Planning the sink reports a bad option.
        let delivery = Delivery::read(&self.sink_options).ok();
        let replaced_values =
            ReplacedValues { nul: self.kind == TargetKind::Postgres, non_finite: self.kind == TargetKind::Mysql };
        let has_policy = [&self.source_options, &self.sink_options].iter().any(|options| options.contains(ON_ERROR));

        let has_load = self.source_options.text("scan.startup.mode").is_none_or(|mode| mode.eq_ignore_ascii_case("initial"));
        has_load.then(|| CopyOptions {
            can_reload: delivery.is_some_and(|of| !of.allows_partial_commits && of.is_exactly_once != Some(false)),
            follows_changes: self.behavior != Behavior::Exception,
            replaced_values: (!has_policy).then_some(replaced_values),
            ..CopyOptions::default()
        })
    }

    /// Whether a table can be loaded again without a request.
    pub(super) fn can_reload(&self) -> bool {
        self.copy_options().is_some_and(|copy| copy.can_reload)
    }

    /// The options that list its tables.
    pub(crate) fn listing_options(&self) -> Options {
        self.source_options.clone().with_copy(self.copy_options())
    }

    /// Whether the target gets the source's type for a column that the job knows as STRING.
    pub(super) fn keeps_type(&self, of_source: &str) -> bool {
        let is_from_postgres = self.source_options.text("connector") == Some(POSTGRES_CDC);
        is_from_postgres && self.kind == TargetKind::Postgres && POSTGRES_KEPT_TYPES.contains(&of_source)
    }

    pub(super) fn is_copied_as_text(&self, table: &str, column: &str) -> bool {
        self.text_columns.as_ref().is_some_and(|pattern| pattern.is_match(&format!("{table}.{column}")))
    }

    /// Whether the sink can create a table or a column of this name.
    pub(super) fn accepts_name(&self, name: &str) -> bool {
        let fits = match self.kind {
            TargetKind::Postgres => name.len() <= POSTGRES_NAME_BYTES_MAX,
            TargetKind::Mysql => {
                name.chars().count() <= MYSQL_NAME_LETTERS_MAX
                    && name.chars().all(|letter| letter.len_utf8() <= MYSQL_NAME_LETTER_BYTES_MAX)
                    && !name.ends_with(' ')
            }
            TargetKind::Iceberg | TargetKind::Delta => true,
        };
        fits || !self.defines_tables()
    }

    /// Whether the sink can create a table whose key has this column.
    pub(super) fn accepts_key(&self, table: &str, column: &Field) -> bool {
        let is_inexact = column.data_type().is_floating() && !self.is_copied_as_text(table, column.name());
        !is_inexact || self.kind != TargetKind::Mysql || !self.defines_tables()
    }

    /// Whether the target can give this value to all its rows when it adds a column.
    pub(super) fn accepts_default(&self, declared: &str, value: &str) -> bool {
        let fits_type = match declared.split('(').next() {
            Some("TINYINT" | "SMALLINT" | "INT" | "BIGINT" | "DECIMAL") => is_number(value),
            Some("BOOLEAN" | "STRING") => true,
            _ => false,
        };
        let fits_target = match self.kind {
            TargetKind::Postgres => true,
            // It parses the text of a default again whenever it opens the table, and some versions get that wrong.
            TargetKind::Mysql => value.is_ascii() && !value.contains(['\'', '\\']),
            // Other tables have no such default, and would need all their files written again.
            TargetKind::Iceberg => self.sink_options.text(FORMAT_VERSION) == Some("3"),
            TargetKind::Delta => false,
        };
        fits_type && fits_target && self.defines_tables()
    }

    /// Whether the sinks create and alter their tables.
    fn defines_tables(&self) -> bool {
        !matches!(self.sink_options.bool(SCHEMA_EVOLUTION), Ok(Some(false)))
    }

    /// The type by which the job knows a column. Text holds any value that the target has no type for.
    pub(super) fn declared_type(&self, table: &str, column: &str, of_source: String) -> String {
        let is_time = of_source.split(['<', '(', '>']).any(|word| word == "TIME");
        let is_text = match self.kind {
            TargetKind::Delta => is_time,
            TargetKind::Mysql => of_source.starts_with("ARRAY"),
            TargetKind::Iceberg | TargetKind::Postgres => false,
        };
        if is_text || self.is_copied_as_text(table, column) { "STRING".to_owned() } else { of_source }
    }

    /// Few readers open a Delta table whose columns may be widened, so its numbers get the widest types at once.
    fn stored_type(&self, declared: &str) -> String {
        let is_fixed = self.kind == TargetKind::Delta && !matches!(self.sink_options.bool(TYPE_WIDENING), Ok(Some(true)));
        match declared.strip_prefix("DECIMAL(").and_then(|rest| rest.split_once(',')) {
            Some((_, scale)) if is_fixed => format!("DECIMAL(38,{scale}"),
            None if is_fixed && ["TINYINT", "SMALLINT", "INT"].contains(&declared) => "BIGINT".to_owned(),
            _ => declared.to_owned(),
        }
    }

    /// The statements for these tables. Without any, they are for a table that stands for all, so that options are checked.
    pub(crate) fn expand(&self, database: Option<&CopiedDatabase>) -> Result<Vec<Statement>> {
        let has_schemas = self.source_options.text("connector") == Some(POSTGRES_CDC);
        let placeholder = CopiedDatabase::placeholder(if has_schemas { &["schema-name", "table-name"] } else { &["table-name"] });
        let mut statements = Vec::new();
        let tables = &database.unwrap_or(&placeholder).tables;
        let has_other_tables = tables.values().filter(|table| table.stage == Stage::Copied).count() > 1;
        for (name, table) in tables.iter().filter(|(_, table)| table.stage != Stage::Gone && table.refusal.is_none()) {
            let copy = self.copy_options().map(|copy| CopyOptions {
                is_stateless: table.is_stateless,
                has_other_tables,
                failed_loads: table.failed_loads,
                column_types: table.kept_types.clone(),
                defaults: table.defaults.clone(),
                ..copy
            });
            let options = [self.options_of_sink(name, table), self.options_of_source(table)];
            let mut options = options.into_iter().map(|options| options.with_copy(copy.clone()));
            for mut statement in normalize::parse_generated(self.sql(name, table), self.span)? {
                if let StatementKind::CreateTable(create) = &mut statement.kind {
                    create.options = options.next().unwrap_or_default();
                }
                statements.push(statement);
            }
        }

        Ok(statements)
    }

    fn options_of_source(&self, table: &CopiedTable) -> Options {
        let options = table.options.iter().fold(self.source_options.clone(), |all, (key, value)| {
            if key == CHANGELOG_MODE && all.contains(key) { all } else { all.with(key, value) }
        });
        if table.key.is_empty() { options.without(&[CHANGELOG_MODE]) } else { options }
    }

    fn options_of_sink(&self, name: &str, table: &CopiedTable) -> Options {
        let mut options = self.sink_options.clone();
        // A catalog would take a dot for the end of a schema's name.
        if self.kind == TargetKind::Postgres && name.contains('.') {
            return options.with("table-name", &exact(name));
        }
        let Some(folder) = self.sink_options.text(TABLE_PATH).filter(|_| self.kind == TargetKind::Delta) else { return options };

        let needs_mapping = table.columns.iter().any(|(name, _)| name.contains(|letter| " ,;{}()\n\t=".contains(letter)));
        if needs_mapping && !options.contains(COLUMN_MAPPING) {
            options = options.with(COLUMN_MAPPING, "name");
        }
        let mut path = format!("{}/", folder.trim_end_matches('/'));

        // A table's name must not lead out of the folder, or be a pattern.
        for letter in name.chars() {
            let is_plain = letter.is_alphanumeric() || matches!(letter, '_' | '-');
            let _infallible = if is_plain { write!(path, "{letter}") } else { write!(path, "+{:X}+", u32::from(letter)) };
        }

        options.with("connector", "delta").with(TABLE_PATH, &path)
    }

    /// The sink, the source unless it was dropped or paused, and the INSERT.
    fn sql(&self, name: &str, table: &CopiedTable) -> String {
        let create = |database: &DatabaseName, columns: &[(String, String)]| {
            let columns = Vec::from_iter(columns.iter().map(|(name, kind)| format!("{} {kind}", exact(name)))).join(", ");
            let key = Vec::from_iter(table.key.iter().map(|name| exact(name))).join(", ");
            let key = if key.is_empty() { key } else { format!(", PRIMARY KEY ({key}) NOT ENFORCED") };
            format!("CREATE TABLE {} ({columns}{key});", database.sql(name))
        };

        let stored = table.columns.iter().chain(&table.cleared).map(|(name, kind)| (name.clone(), self.stored_type(kind)));
        let sink = create(&self.target, &Vec::from_iter(stored));
        let nulls = |columns: &[(String, String)]| {
            Vec::from_iter(columns.iter().map(|(name, kind)| format!("CAST(NULL AS {kind}) AS {}", exact(name))))
        };
        let (source, values, rest) = match table.stage {
            Stage::Copied => {
                let values = Vec::from_iter(table.columns.iter().map(|(name, _)| exact(name)));
                (create(&self.source, &table.columns), values, format!("FROM {}", self.source.sql(name)))
            }
            Stage::Paused | Stage::Dropped | Stage::Gone => (String::new(), nulls(&table.columns), "WHERE false".to_owned()),
        };

        let values = [values, nulls(&table.cleared)].concat().join(", ");
        format!("{sink} {source} INSERT INTO {} SELECT {values} {rest}", self.target.sql(name))
    }
}

/// Quotes even a plain name, which keeps its letter case.
fn exact(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

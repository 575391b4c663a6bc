//! The connectors and formats that a job is planned with: the built-in ones, and those that a program adds.

use std::fmt;
use std::sync::{Arc, LazyLock};

use arrow::datatypes::SchemaRef;

use super::undeclared_rules::undeclared_rules;
use crate::connect::composite::PlanComposite;
use crate::connect::{
    ConnectorSpec, Describe, EditRules, History, List, Options, connectors, datagen, filesystem, memory, nexmark,
};
use crate::error::{Code, Diagnostic, Result};
use crate::format::records::RecordFormat;
use crate::format::text_records::TEXT_FORMATS;

/// The key of a hidden metadata column of a source of upserts: for an update that keeps its key a bitmap, else NULL. Bit i (in
/// byte i / 8, from the lowest) says that the update didn't change column i of the source, which is NULL here. See
/// [`Connector::marks_unchanged`].
pub const UNCHANGED: &str = "tiderace.unchanged";
/// Field metadata on the declared key columns of a changelog that is read as upserts, so that old rows need only their key.
pub const UPSERT_KEY: &str = "tiderace.upsert_key";
/// The connectors of the cargo feature `full`, and their crates.
const OF_FULL_BUILD: [(&str, &str); 8] = [
    ("clickhouse", "tiderace-clickhouse"),
    ("delta", "tiderace-delta"),
    ("http", "tiderace-http"),
    ("http-async-sink", "tiderace-http"),
    ("iceberg", "tiderace-iceberg"),
    ("mongodb-cdc", "tiderace-mongodb"),
    ("mysql-cdc", "tiderace-mysql"),
    ("tiderace", "tiderace-flight"),
];

/// A connector, with what the planner must know of it beyond its [`ConnectorSpec`].
#[derive(Clone, Copy)]
pub struct Connector {
    spec: &'static ConnectorSpec,
    of_running: &'static [&'static str],
    of_results: &'static [&'static str],
    edit_rules: EditRules,
    upserts: fn(&Options) -> bool,
    takes_records: bool,
    marks_unchanged: bool,
    stamps_records: bool,
    reloads: bool,
    composite: Option<PlanComposite>,
    describe: Option<Describe>,
    list: Option<List>,
    history: Option<History>,
    condition: Option<(&'static str, fn() -> SchemaRef)>,
}

impl Connector {
    /// A connector whose options all belong to the job's definition, and whose sources emit complete changes.
    #[must_use]
    pub fn new(spec: &'static ConnectorSpec) -> Self {
        Self {
            spec,
            of_running: &[],
            of_results: &[],
            edit_rules: undeclared_rules(spec.name),
            upserts: |_| false,
            takes_records: false,
            marks_unchanged: false,
            stamps_records: false,
            reloads: false,
            composite: None,
            describe: None,
            list: None,
            history: None,
            condition: None,
        }
    }

    /// Declares options that don't affect results (an address, a password): a job resumes from its checkpoint when they change.
    /// `*` matches any text.
    #[must_use]
    pub fn of_running(self, keys: &'static [&'static str]) -> Self {
        Self { of_running: keys, ..self }
    }

    /// Exceptions to the patterns of [`Self::of_running`].
    #[must_use]
    pub fn of_results(self, keys: &'static [&'static str]) -> Self {
        Self { of_results: keys, ..self }
    }

    /// Declares what its other options mean for edits. Without that, common names such as `path` have their usual meaning.
    #[must_use]
    pub fn with_edit_rules(self, edit_rules: EditRules) -> Self {
        Self { edit_rules, ..self }
    }

    /// Sources of tables with such options emit upserts: weight +1 is a key's new row, −1 deletes the key. The planner requires a
    /// primary key, lets all other columns be NULL, and keeps each key's last row to retract it.
    #[must_use]
    pub fn upserts_if(self, upserts: fn(&Options) -> bool) -> Self {
        Self { upserts, ..self }
    }

    /// Its upserts may lack unchanged values if the planner asks for the metadata [`UNCHANGED`], a column of `BinaryView`.
    #[must_use]
    pub fn marks_unchanged(self) -> Self {
        Self { marks_unchanged: true, ..self }
    }

    /// See [`Self::marks_unchanged`].
    #[must_use]
    pub fn can_mark_unchanged(&self) -> bool {
        self.marks_unchanged
    }

    /// The upserts of a key may come from several partitions, and it offers the metadata `RECORD_STAMP` to order them.
    #[must_use]
    #[doc(hidden)]
    pub fn stamps_records(self) -> Self {
        Self { stamps_records: true, ..self }
    }

    /// See [`Self::stamps_records`].
    #[must_use]
    #[doc(hidden)]
    pub fn can_stamp_records(&self) -> bool {
        self.stamps_records
    }

    /// Its sources deliver all rows again when they have lost their position, if the planner asks for the metadata `RELOAD_STEP`.
    #[must_use]
    #[doc(hidden)]
    pub fn reloads(self) -> Self {
        Self { reloads: true, ..self }
    }

    /// See [`Self::reloads`].
    #[must_use]
    #[doc(hidden)]
    pub fn can_reload(&self) -> bool {
        self.reloads
    }

    /// Its tables name a [`RecordFormat`] by `format`, `value.format` and `key.format`.
    #[must_use]
    pub fn with_records(self) -> Self {
        Self { takes_records: true, ..self }
    }

    /// Its tables are composed of nested sources, and jobs plan them with `plan` instead of [`ConnectorSpec::source`].
    #[must_use]
    #[doc(hidden)]
    pub fn composite(self, plan: PlanComposite) -> Self {
        Self { composite: Some(plan), ..self }
    }

    /// See [`Self::composite`].
    #[must_use]
    #[doc(hidden)]
    pub fn composite_planner(&self) -> Option<PlanComposite> {
        self.composite
    }

    /// Its tables have a stored schema, which `describe` reads. Batch queries can read such tables.
    #[must_use]
    pub fn described_by(self, describe: Describe) -> Self {
        Self { describe: Some(describe), ..self }
    }

    /// See [`Self::described_by`].
    #[must_use]
    pub fn describer(&self) -> Option<Describe> {
        self.describe
    }

    /// Its tables are in a database whose catalog `list` reads. Unlike [`Self::described_by`], this says nothing of batch queries.
    #[must_use]
    pub fn listed_by(self, list: List) -> Self {
        Self { list: Some(list), ..self }
    }

    /// See [`Self::listed_by`].
    #[must_use]
    pub fn lister(&self) -> Option<List> {
        self.list
    }

    /// Lets the copy of a database ask for what a listing doesn't show.
    #[doc(hidden)]
    #[must_use]
    pub fn with_history(self, history: History) -> Self {
        Self { history: Some(history), ..self }
    }

    /// See [`Self::with_history`].
    #[doc(hidden)]
    #[must_use]
    pub fn history(&self) -> Option<History> {
        self.history
    }

    /// Declares that this option of its sources is a SQL condition over these columns.
    #[doc(hidden)]
    #[must_use]
    pub fn with_condition(self, option: &'static str, columns: fn() -> SchemaRef) -> Self {
        Self { condition: Some((option, columns)), ..self }
    }

    /// See [`Self::with_condition`].
    #[doc(hidden)]
    #[must_use]
    pub fn condition(&self) -> Option<(&'static str, SchemaRef)> {
        self.condition.map(|(option, columns)| (option, columns()))
    }

    /// Its name, options and constructors.
    #[must_use]
    pub fn spec(&self) -> &'static ConnectorSpec {
        self.spec
    }

    /// See [`Self::upserts_if`].
    #[must_use]
    pub fn gives_upserts(&self, options: &Options) -> bool {
        (self.upserts)(options)
    }

    /// See [`Self::with_records`].
    #[must_use]
    pub fn takes_records(&self) -> bool {
        self.takes_records
    }
}

/// A set of connectors and formats, by default the built-in ones. Cheap to clone.
#[derive(Clone)]
pub struct Connectors {
    connectors: Arc<Vec<Connector>>,
    formats: Arc<Vec<&'static RecordFormat>>,
    /// See [`super::jdbc`].
    pub(super) jdbc_for_mysql: Option<Arc<Connector>>,
}

impl Default for Connectors {
    fn default() -> Self {
        static BUILT_IN: LazyLock<Connectors> = LazyLock::new(|| Connectors {
            connectors: Arc::new(connectors().iter().map(built_in).collect()),
            formats: Arc::new(TEXT_FORMATS.iter().collect()),
            jdbc_for_mysql: None,
        });
        BUILT_IN.clone()
    }
}

impl fmt::Debug for Connectors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.specs().map(|spec| spec.name)).finish()
    }
}

impl Connectors {
    /// Adds a connector, or replaces the one of the same name.
    #[must_use]
    pub fn with_connector(mut self, connector: Connector) -> Self {
        let all = Arc::make_mut(&mut self.connectors);
        all.retain(|other| other.spec.name != connector.spec.name);
        all.push(connector);
        all.sort_by_key(|one| one.spec.name);
        self
    }

    /// Adds a format of records, or replaces the one of the same name.
    #[must_use]
    pub fn with_format(mut self, format: &'static RecordFormat) -> Self {
        let all = Arc::make_mut(&mut self.formats);
        all.retain(|other| other.spec.name != format.spec.name);
        all.push(format);
        all.sort_by_key(|one| one.spec.name);
        self
    }

    /// All connectors, by name.
    pub fn specs(&self) -> impl Iterator<Item = &'static ConnectorSpec> {
        self.connectors.iter().map(Connector::spec)
    }

    /// Looks up a connector by name, ignoring case.
    #[must_use]
    pub fn connector(&self, name: &str) -> Option<&Connector> {
        self.connectors.iter().find(|one| one.spec.name.eq_ignore_ascii_case(name))
    }

    /// Like [`Self::connector`], with an error that says how to get a missing one.
    pub fn require(&self, name: &str) -> Result<&Connector> {
        self.connector(name).ok_or_else(|| match Self::how_to_get(name) {
            Some(hint) => {
                Diagnostic::new(Code::UnknownConnector, format!("connector '{name}' is not included in this build")).hint(hint)
            }
            None => Diagnostic::new(Code::UnknownConnector, format!("unknown connector '{name}'"))
                .hint(format!("available: {}", Vec::from_iter(self.specs().map(|spec| spec.name)).join(", "))),
        })
    }

    /// The hint for a connector that only some builds include.
    #[must_use]
    #[doc(hidden)]
    pub fn how_to_get(name: &str) -> Option<String> {
        let (_, package) = OF_FULL_BUILD.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
        Some(format!(
            "use a released image or package, or build with the cargo feature `full` (make run FEATURES=full); \
             an embedding program registers the crate {package}"
        ))
    }

    /// All formats of records, by name.
    pub fn formats(&self) -> impl Iterator<Item = &'static RecordFormat> {
        self.formats.iter().copied()
    }

    /// Looks up a record format by name, ignoring case.
    #[must_use]
    pub fn format(&self, name: &str) -> Option<&'static RecordFormat> {
        self.formats().find(|one| one.spec.name.eq_ignore_ascii_case(name))
    }

    /// See [`Connector::with_edit_rules`].
    #[must_use]
    pub fn edit_rules(&self, connector: &str) -> EditRules {
        self.connector(connector).map_or_else(|| undeclared_rules(connector), |connector| connector.edit_rules)
    }

    /// Whether the option `key` of a table with that connector has no effect on results.
    #[must_use]
    pub fn is_of_running(&self, connector: &str, key: &str) -> bool {
        let Some(connector) = self.connector(connector) else { return false };
        let of_format = key.strip_prefix("key.").or_else(|| key.strip_prefix("value.")).unwrap_or(key);
        key.starts_with("lookup.")
            || is_among(connector.of_running, key) && !is_among(connector.of_results, key)
            || connector.takes_records && self.formats().any(|format| is_among(format.of_running, of_format))
    }
}

fn built_in(spec: &'static ConnectorSpec) -> Connector {
    Connector::new(spec).with_edit_rules(match spec.name {
        "datagen" => datagen::EDIT_RULES,
        "filesystem" => filesystem::EDIT_RULES,
        "memory" => memory::EDIT_RULES,
        "nexmark" => nexmark::EDIT_RULES,
        _ => EditRules::new(&[]),
    })
}

pub(super) fn is_among(patterns: &[&str], key: &str) -> bool {
    patterns.iter().any(|pattern| matches_pattern(pattern, key))
}

/// A `*` matches any text.
#[must_use]
#[doc(hidden)]
pub fn matches_pattern(pattern: &str, key: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == key,
        Some((before, after)) => key.strip_prefix(before).is_some_and(|rest| rest.ends_with(after)),
    }
}

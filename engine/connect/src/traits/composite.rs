//! Tables that are composed of other sources, as those of `hybrid` are. Not a stable interface.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{FieldRef, SchemaRef};
use datafusion::physical_expr::PhysicalExpr;
use serde::{Deserialize, Serialize};

use crate::connect::Position;
use crate::connect::table_options::{TABLE_OPTIONS, WATERMARK_OPTIONS, options_of, unknown_options};
use crate::connect::{Connector, JobRun, OptionSpec, Options, SourceRef, TableSpec};
use crate::error::{Diagnostic, Result};
use crate::ids::SplitId;

/// The option that names a table's nested sources. The options of each begin with its name and a dot.
pub const SOURCE_IDENTIFIERS: &str = "source-identifiers";

/// Plans a composite source.
pub type PlanComposite = fn(&TableSpec<'_>, &Declaration) -> Result<SourceRef>;

/// What a composite source must know of its table beyond a [`TableSpec`].
#[derive(Debug)]
pub struct Declaration {
    /// All columns that aren't computed, whether the job reads them or not.
    pub columns: Vec<DeclaredColumn>,
    /// `None` if the table has no watermark, or one that depends on more than the row, such as the clock.
    pub time: Option<TimeExprs>,
}

/// A physical or metadata column.
#[derive(Debug)]
pub struct DeclaredColumn {
    /// Its name and type.
    pub field: FieldRef,
    /// Its key, if it is metadata.
    pub metadata: Option<String>,
    /// Whether it is `VIRTUAL` metadata.
    pub is_virtual: bool,
}

/// Computes the event time and the watermark of a source's rows, as timestamps in µs.
#[derive(Clone, Debug)]
pub struct TimeExprs {
    /// The columns of the source that the expressions read.
    pub inputs: SchemaRef,
    /// The event time.
    pub time: Arc<dyn PhysicalExpr>,
    /// The watermark.
    pub watermark: Arc<dyn PhysicalExpr>,
}

/// Where a log takes over from its history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SwitchPoint {
    /// The first offset to read, by partition. Other partitions are read from offset 0.
    Offsets(BTreeMap<i32, i64>),
    /// All rows from this event time on are needed, µs since 1970. The log may deliver earlier ones too.
    Time(i64),
}

/// A source that can take over from a history, at a point that is found while the job runs. It has the metadata `partition` and
/// `offset`, and its readers [manage idleness](crate::connect::SourceReader::manage_idleness).
pub trait Continuation {
    /// Refuses the options that conflict with such a switch. Does no I/O.
    fn check_options(&self, options: &Options, is_by_offsets: bool) -> Result<()>;
    /// Replaces [`PlannedSource::begin`](crate::connect::PlannedSource::begin). With `switched`, an earlier run has switched there,
    /// and readers may be opened at once; partitions without a position start at that point.
    fn stand_by(&self, run: &JobRun, switched: Option<&SwitchPoint>) -> Result<()>;
    /// Fails once records after `point` are gone; called repeatedly with the same point. Returns whether this worker has a
    /// partition with records that [`SwitchPoint::Offsets`] doesn't list, or `None` before the first check. Never blocks.
    fn watch(&self, point: &SwitchPoint) -> Result<Option<bool>>;
    /// Starts at the watched point; returns whether readers may be opened yet. Never blocks.
    fn switch(&self) -> Result<bool>;
    /// The partition that a split of its readers stands for, if any.
    fn partition_of(&self, split: SplitId) -> Option<i32>;
    /// The same source, which ends at these positions of all cores, and the offset at which each partition then ends.
    #[doc(hidden)]
    fn ending_at(&self, _positions: &[Position]) -> Result<(SourceRef, BTreeMap<i32, i64>)> {
        Err(crate::connect::replay::gone("its connector has no way to end at a checkpoint"))
    }
}

/// The connector of the nested source that `key` belongs to, and the key without its prefix. `get` looks up an option.
pub fn nested_option(key: &str, get: impl Fn(&str) -> Option<String>) -> Option<(String, &str)> {
    let (name, rest) = key.split_once('.')?;
    get(SOURCE_IDENTIFIERS)?.split(',').find(|listed| listed.trim() == name)?;
    Some((get(&format!("{name}.connector"))?, rest))
}

/// The option prefix of each nested source of a table, with its connector if that is known.
#[must_use]
pub fn nested_sources(options: &Options) -> Vec<(String, Option<&Connector>)> {
    let get = |key: &str| options.iter().find(|(other, _)| *other == key).map(|(_, value)| value);
    let connector = |prefix: &str| options.connectors().connector(&get(&format!("{prefix}connector"))?);
    let names = connector("").and_then(Connector::composite_planner).and_then(|_| get(SOURCE_IDENTIFIERS));
    let prefixes = names.iter().flat_map(|names| names.split(',')).map(|name| format!("{}.", name.trim()));
    prefixes.map(|prefix| (prefix.clone(), connector(&prefix))).collect()
}

/// An error for each unknown option of a table's nested sources.
pub(crate) fn unknown_nested_options(options: &Options) -> Vec<Diagnostic> {
    let of_source = |prefix: &str, nested: &Options| {
        let names = OptionNames::new(prefix, nested);
        Ok(Vec::from_iter(unknown_options(nested).into_iter().map(|error| names.qualify(error))))
    };
    let known = nested_sources(options).into_iter().filter(|(_, connector)| connector.is_some());
    known.flat_map(|(prefix, _)| options.below(&prefix, |nested| of_source(&prefix, nested)).unwrap_or_default()).collect()
}

/// Whether an option applies to the whole table, so that a nested source can't have it.
#[must_use]
pub fn is_table_option(key: &str) -> bool {
    key != "connector" && TABLE_OPTIONS.iter().chain(WATERMARK_OPTIONS).any(|option| option.key == key)
}

/// Gives the options in a nested source's errors the names that the user writes.
#[derive(Clone, Debug)]
pub struct OptionNames {
    prefix: String,
    known: Vec<OptionSpec>,
}

impl OptionNames {
    /// `nested`: the source's options without their prefix.
    #[must_use]
    pub fn new(prefix: &str, nested: &Options) -> Self {
        Self { prefix: prefix.to_owned(), known: options_of(nested) }
    }

    /// Adds the prefix to each quoted option.
    #[must_use]
    pub fn qualify(&self, error: Diagnostic) -> Diagnostic {
        Diagnostic { message: self.in_text(&error.message), hint: error.hint.as_deref().map(|hint| self.in_text(hint)), ..error }
    }

    fn in_text(&self, text: &str) -> String {
        let mut out = String::new();
        for piece in text.split_inclusive('\'') {
            let key = piece.strip_suffix('\'').filter(|key| !out.is_empty() && !is_table_option(key));
            let is_announced = out.ends_with("option '") || out == "did you mean '" && text.ends_with("'?");
            if key.is_some_and(|key| is_announced || self.known.iter().any(|option| option.covers(key))) {
                out += &self.prefix;
            }
            out += piece;
        }

        out
    }
}

//! Plan versions: rules that change a job's operators or state apply only to jobs that started with them.
//!
//! To add such a rule, add a line to [`RULES`], raise [`PlanVersion::NEWEST`] unless that version is still unreleased, and ask
//! [`PlanVersion::has`] where it applies: through `Builder::uses` in the stream plan, or `LogicalRules::uses` before it.

use std::collections::BTreeMap;
use std::fmt;

/// A version of the planner's rules. A job keeps the version with which it wrote its checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PlanVersion(u32);

/// A rule that only later plan versions have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum PlanRule {
    /// A window or interval that a query only implies always bounds its state. Version 1 uses it only for a statement that would
    /// otherwise be rejected, so there a sink's format can change a join's rows.
    ImpliedBounds,
    /// Keep narrowing casts and NULLs when conditions are simplified.
    ExactSimplification,
    /// Compute an expression that can fail only for the rows that the query gives it.
    GuardedExpressions,
    /// Keep a filter in place if moving it would draw a random value again or miss a total.
    FiltersInPlace,
    /// Cast the fields of a ROW by position, not by name.
    RowsByPosition,
    /// Give the value and the default of LAG and LEAD a common type.
    ExactDefaults,
    /// Return rows, not an array, for `generate_series` and `json_object_keys` in a select list.
    SeriesAsRows,
    /// Order `first_value` and `last_value` of a group by event time, then by arrival.
    ValuesByEventTime,
    /// Break a tie the same way for all readers, and by arrival for `window_time`.
    ConsistentTies,
    /// Identify a window of CUMULATE by its end.
    CumulativeKeys,
    /// Order by the NULL-padded time of an outer interval join as by an ordinary column.
    NullableTime,
    /// Withhold the row of an aggregation without input if an expression fails for it.
    TotalsAwaitInput,
    /// Retract a row of a changelog with the metadata that it was inserted with.
    RetractedMetadata,
    /// Keep the rows of each key of a sink where the query doesn't make that key unique.
    UpsertMaterialize,
    /// Delete a key from a target also if the job has not written it.
    DeletesByKey,
    /// Take a value that an upsert leaves out as unchanged from the key's last row.
    UnchangedValues,
    /// Keep a changelog's rows to find every delete of an unknown one.
    UnknownDeletes,
    /// Leave the columns that an INSERT doesn't list as they are.
    PartialInserts,
    /// Tell a sink the zone of a TIMESTAMP that was computed from an instant.
    LocalTimesKeepZone,
    /// Sort by an alias even if a column has that name in another letter case.
    OrderByAlias,
    /// Keep an alias that begins with `__` in a bare query and in CREATE SINK.
    ResultAliases,
    /// Route changing rows by their values for `EMIT AFTER WATERMARK`.
    EmitByRow,
    /// Give `ifnull`, `nvl` and `nvl2` the type of their values.
    IfnullKeepsTypes,
    /// Under a time to live, keep the columns that tell changing rows apart.
    ExpiringRowIdentity,
    /// Read a string literal as the array, BYTEA or exact DECIMAL that it stands for.
    TypedLiterals,
    /// Keep numbers as they are written in `json_value`, `json_query` and `parse_json`.
    ExactJsonNumbers,
    /// Evaluate a volatile computed column once, even if other computed columns read it.
    ColumnsComputedOnce,
    /// Give NULL for `x = ANY(array)` if no element matches and one is NULL.
    ThreeValuedAny,
    /// Do not compute a subquery from a second evaluation of volatile outer rows.
    RepeatableOuterRows,
    /// Let a scalar subquery of a NOT NULL column be NULL if it has no row.
    NullableSubqueries,
    /// Give the average of a DECIMAL at least twelve digits after the point.
    AverageScale,
    /// Keep a JSON column's values as JSON when they are read and written.
    JsonValues,
    /// Simplify a call only where its value stays the same, and draw a random argument once.
    ExactCalls,
    /// Let a dot in PostgreSQL's regular expressions match a line end.
    DotMatchesNewline,
    /// With `'sql.functions' = 'flink'`, sort NULLs, parse times and cast as Flink does.
    FlinkResults,
    /// Match the fields of two ROWs by name if they have the same names.
    RowsByName,
    /// Read `GROUP BY (a, b)` as `GROUP BY a, b`.
    KeysInParentheses,
    /// Ignore the `ORDER BY` of a view, unless a `LIMIT` depends on it.
    UnorderedViews,
    /// Compute a correlated subquery from the outer rows alone, without the subqueries before it.
    IndependentSubqueries,
    /// Count a change once that Debezium repeats.
    RepeatedChanges,
    /// Order the upserts of a key by their timestamps if they are in several partitions.
    MovedKeys,
    /// Filter a changelog before its rows are kept to find deletes of unknown ones.
    FilteredChangelogs,
    /// Order inner joins by keys, filters and sizes.
    JoinOrder,
    /// Join by lookups in shared indexes where that stores less.
    DeltaJoins,
    /// Test a table's key against a subquery before the table's inner joins.
    EarlySemiJoins,
    /// Accept a window over a timestamp without a watermark, whose results keep changing.
    UntimedWindows,
    /// Filter a changelog before its rows are kept only if its table asks for that.
    WholeChangelogs,
    /// Choose another join order or a delta join only where keys or sizes limit its cost.
    ProvenJoins,
    /// Keep all integer digits that are declared for the argument of an average.
    LongAverages,
    /// Order the rows of a pattern that `ORDER BY` doesn't by their position in the source, not by the columns that are read.
    TiesByPosition,
    /// Write the last change of each key in a tick when a topic of Debezium, Canal or Maxwell is copied to a table with its key.
    RepeatsInCopies,
    /// Keep the rows of another job's view, to load it again and emit the difference when its changes are gone.
    ReloadedViews,
}

/// Each rule in the order of the enum: its name, its first version, and what it does.
const RULES: &[(&str, u32, &str)] = &[
    ("implied-bounds", 2, "bound state by a window or interval that follows from the query's conditions"),
    ("exact-simplification", 2, "keep narrowing casts and NULLs when conditions are simplified"),
    ("guarded-expressions", 2, "evaluate an expression that can fail only on rows that pass the conditions before it"),
    ("filters-in-place", 2, "do not push a filter past a random value or the total row of a grouping set"),
    ("rows-by-position", 2, "cast the fields of a ROW by position, not by name"),
    ("exact-defaults", 2, "give the value and the default of LAG and LEAD a common type"),
    ("series-as-rows", 2, "return rows, not an array, for generate_series and json_object_keys in a select list"),
    ("values-by-event-time", 2, "order first_value and last_value of a group by event time, then by arrival"),
    ("consistent-ties", 2, "break ranking ties the same way wherever a view is used, and by arrival for window_time"),
    ("cumulative-keys", 2, "identify a window of CUMULATE by its end"),
    ("nullable-time", 2, "order by the NULL-padded time of an outer interval join as by an ordinary column"),
    ("totals-await-input", 2, "do not fail on the result of an aggregation that has had no input yet"),
    ("retracted-metadata", 2, "retract a row of a changelog with the metadata that it was inserted with"),
    ("upsert-materialize", 2, "keep the rows of each key of a sink where the query doesn't make that key unique"),
    ("deletes-by-key", 2, "delete a key from a target also if the job has not written it"),
    ("unchanged-values", 2, "take a value that an upsert leaves out as unchanged from the key's last row"),
    ("unknown-deletes", 2, "keep a changelog's rows to find every delete of an unknown one"),
    ("partial-inserts", 2, "leave the columns that an INSERT doesn't list as they are"),
    ("local-times-keep-zone", 2, "write a TIMESTAMP that was computed from an instant to timestamptz as that instant"),
    ("order-by-alias", 2, "sort by an alias even if a column has that name in another letter case"),
    ("result-aliases", 2, "keep an alias that begins with __ in a bare query and in CREATE SINK"),
    ("emit-by-row", 2, "hold a row and its retraction on the same core for EMIT AFTER WATERMARK"),
    ("ifnull-keeps-types", 2, "give ifnull, nvl and nvl2 the type of their values"),
    ("expiring-row-identity", 2, "under a time to live, keep the columns that tell changing rows apart"),
    ("typed-literals", 2, "read a string literal as the array, BYTEA or exact DECIMAL that it stands for"),
    ("exact-json-numbers", 2, "keep numbers as they are written in json_value, json_query and parse_json"),
    ("columns-computed-once", 2, "evaluate a volatile computed column once, even if other computed columns read it"),
    ("three-valued-any", 2, "give NULL for x = ANY(array) if no element matches and one is NULL"),
    ("repeatable-outer-rows", 2, "do not compute a subquery from a second evaluation of volatile outer rows"),
    ("nullable-subqueries", 2, "let a scalar subquery of a NOT NULL column be NULL if it has no row"),
    ("average-scale", 3, "give the average of a DECIMAL at least twelve digits after the point"),
    ("json-values", 3, "keep a JSON column's values as JSON when they are read and written"),
    ("exact-calls", 3, "simplify a call only where its value stays the same, and draw a random argument once"),
    ("dot-matches-newline", 3, "let a dot in PostgreSQL's regular expressions match a line end"),
    ("flink-results", 3, "with Flink's functions, sort NULLs, parse times and cast as Flink does"),
    ("rows-by-name", 3, "match the fields of two ROWs by name if they have the same names"),
    ("keys-in-parentheses", 3, "read GROUP BY (a, b) as GROUP BY a, b"),
    ("unordered-views", 3, "ignore the ORDER BY of a view, unless a LIMIT depends on it"),
    ("independent-subqueries", 3, "compute a correlated subquery without a copy of the subqueries before it"),
    ("repeated-changes", 3, "count a change once that Debezium repeats"),
    ("moved-keys", 3, "order the upserts of a key by their timestamps if they are in several partitions"),
    ("filtered-changelogs", 3, "keep only the rows of a changelog that pass its readers' filters"),
    ("join-order", 3, "order inner joins by keys, filters and sizes"),
    ("delta-joins", 3, "join by lookups in shared indexes where that stores less"),
    ("early-semi-joins", 3, "test a table's key against a subquery before the table's inner joins"),
    ("untimed-windows", 3, "accept a window over a timestamp without a watermark, whose results keep changing"),
    ("whole-changelogs", 4, "keep all rows of a changelog, unless its table has scan.changelog.filter"),
    ("proven-joins", 4, "choose another join order or a delta join only where keys or sizes limit its cost"),
    ("long-averages", 4, "keep all integer digits that are declared for the argument of an average"),
    ("ties-by-position", 4, "match rows of the same time in the order of their file or partition, whatever the measures read"),
    ("repeats-in-copies", 4, "write each key's last change when a topic that may repeat changes is copied"),
    ("reloaded-views", 4, "keep the rows of another job's view, to go on when its changes are no longer available"),
];

/// The setting that selects a version.
pub(crate) const SETTING: &str = "plan.version";

/// The value of the setting outside the SQL.
pub(crate) fn configured(config: &BTreeMap<String, String>) -> Option<PlanVersion> {
    config.iter().rfind(|(key, _)| key.eq_ignore_ascii_case(SETTING)).and_then(|(_, value)| PlanVersion::parse(value))
}

impl PlanVersion {
    /// The version of Tiderace 0.1.0, and of checkpoints that record none.
    pub const FIRST: Self = Self(1);
    /// The version for new jobs.
    pub const NEWEST: Self = Self(4);

    /// The version with this number, if there is one.
    #[must_use]
    pub fn new(number: u32) -> Option<Self> {
        Self::all().find(|version| version.0 == number)
    }

    /// Its number.
    #[must_use]
    pub fn number(self) -> u32 {
        self.0
    }

    /// Parses the value of the setting.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        text.trim().parse().ok().and_then(Self::new)
    }

    /// All versions, oldest first.
    pub(crate) fn all() -> impl DoubleEndedIterator<Item = Self> {
        (Self::FIRST.0..=Self::NEWEST.0).map(Self)
    }

    /// The version before this one.
    pub(crate) fn previous(self) -> Option<Self> {
        Self::new(self.0 - 1)
    }

    pub(crate) fn has(self, rule: PlanRule) -> bool {
        self >= rule.first_version()
    }
}

impl PlanRule {
    /// Its name in EXPLAIN and in warnings.
    #[must_use]
    pub fn name(self) -> &'static str {
        RULES[self as usize].0
    }

    /// The first version that has it.
    #[must_use]
    pub fn first_version(self) -> PlanVersion {
        PlanVersion(RULES[self as usize].1)
    }

    /// What earlier versions did instead, if a job may have relied on that.
    pub(crate) fn earlier_meaning(self) -> Option<&'static str> {
        Some(match self {
            Self::RowsByPosition => "matched the fields of a ROW by name, and filled the others with NULL",
            Self::SeriesAsRows => "returned an array for generate_series and json_object_keys",
            Self::ValuesByEventTime => "took the least value for first_value, and the greatest for last_value",
            Self::IfnullKeepsTypes => "returned a DOUBLE for ifnull of a DECIMAL, and a STRING for ifnull of a time",
            Self::JsonValues => "read and wrote a JSON column as a STRING",
            Self::DotMatchesNewline => "did not let a dot in a regular expression match a line end",
            Self::RowsByName => "matched the fields of these ROWs by position",
            Self::LongAverages => "gave the average of this DECIMAL 12 digits after the point, and failed beyond 26 before it",
            _ => return None,
        })
    }
}

impl fmt::Display for PlanVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for PlanRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, version, effect) = RULES[*self as usize];
        write!(f, "{name} (plan version {version}: {effect})")
    }
}

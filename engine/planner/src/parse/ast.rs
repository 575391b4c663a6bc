//! The syntax tree of a job's statements. Queries and expressions are sqlparser's; everything around them is ours.
//!
//! The public types here are released, and cannot gain a field or a variant. [`StatementKind`] can.

use std::fmt;

use sqlparser::ast::{DataType, Expr, Ident, ObjectName, Query};

use super::interval::Interval;
use super::statement::catalog::CatalogStatement;
use super::statement::function::FunctionDefinition;
use super::statement::index::CreateIndex;
use super::statement::like::Like;
use crate::connect::Options;
use crate::error::Span;

/// A whole job.
#[derive(Clone, Debug)]
pub(crate) struct Script {
    /// Its statements, in order.
    pub statements: Vec<Statement>,
}

/// One statement.
#[derive(Clone, Debug)]
pub(crate) struct Statement {
    /// The statement's kind and contents.
    pub kind: StatementKind,
    /// From its first to its last word, without the `;`.
    pub span: Span,
}

/// The kinds of statement.
#[derive(Clone, Debug)]
pub(crate) enum StatementKind {
    /// `CREATE TABLE`, `CREATE SOURCE`, or `CREATE SINK` with columns.
    CreateTable(CreateTable),
    /// The same with `LIKE`, until `qualify` has expanded that.
    CreateTableLike(CreateTable, Like),
    /// `CREATE TABLE … AS` in a batch session, which stores the rows of a view.
    CreateTableAs(CreateView),
    /// `CREATE SINK … AS SELECT` or `… FROM name`.
    CreateSink(CreateSink),
    /// `CREATE VIEW`, `CREATE STREAM`, `CREATE MATERIALIZED VIEW`.
    CreateView(CreateView),
    /// `CREATE FUNCTION … AS 'class'`: another name for a built-in function.
    CreateFunction(CreateFunction),
    /// `CREATE FUNCTION name (parameters) RETURNS …`.
    DefineFunction(Box<FunctionDefinition>),
    /// `CREATE INDEX`, until `qualify` has recorded it.
    CreateIndex(CreateIndex),
    /// `CREATE CATALOG`, `CREATE CONNECTION`, `CREATE DATABASE` or `USE`, until `qualify` has executed it.
    Catalog(CatalogStatement),
    /// `INSERT INTO`.
    Insert(Insert),
    /// `EXECUTE STATEMENT SET BEGIN … END`: several `INSERT`s that are one job. (So are all `INSERT`s of a script.)
    StatementSet(Vec<Insert>),
    /// A bare query, whose result is printed.
    Query(StreamQuery),
    /// `SET`.
    Set(Set),
    /// `RESET key`; `None`: all.
    Reset(Option<Set>),
    /// `DROP`.
    Drop(DropObject),
    /// `SHOW`.
    Show(Show),
    /// `SHOW USER FUNCTIONS`.
    ShowUserFunctions,
    /// `DESCRIBE name`.
    Describe(ObjectName),
    /// `EXPLAIN`.
    Explain(Explain),
}

impl StatementKind {
    /// The statement's `WITH (…)`.
    pub(crate) fn options_mut(&mut self) -> Option<&mut Options> {
        match self {
            Self::CreateTable(create) | Self::CreateTableLike(create, _) => Some(&mut create.options),
            Self::CreateSink(create) => Some(&mut create.options),
            Self::DefineFunction(function) => Some(&mut function.options),
            Self::Catalog(statement) => Some(&mut statement.options),
            Self::Explain(explain) => explain.statement.kind.options_mut(),
            _ => None,
        }
    }
}

/// The keyword that created a table, which determines how it may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TableRole {
    /// `CREATE TABLE`: source or sink, as it is used.
    Table,
    /// `CREATE SOURCE`: only read.
    Source,
    /// `CREATE SINK`: only written.
    Sink,
}

/// `CREATE [OR REPLACE] [TEMPORARY] TABLE|SOURCE|SINK [IF NOT EXISTS] name (columns) [PARTITIONED BY (…)] WITH (…)`.
#[derive(Clone, Debug)]
pub struct CreateTable {
    /// Its name.
    pub name: ObjectName,
    /// The keyword that created it.
    pub role: TableRole,
    /// `IF NOT EXISTS`.
    pub if_not_exists: bool,
    /// `OR REPLACE`.
    pub or_replace: bool,
    /// Its columns, in order.
    pub columns: Vec<ColumnDef>,
    /// The columns of `PRIMARY KEY (…) NOT ENFORCED`, including when declared inline on a column. Empty without one.
    pub primary_key: Vec<Ident>,
    /// `WATERMARK FOR`.
    pub watermark: Option<Watermark>,
    /// `PARTITIONED BY (…)`.
    pub partitioned_by: Vec<Ident>,
    /// `COMMENT '…'`.
    pub comment: Option<String>,
    /// `WITH (…)`.
    pub options: Options,
    /// The whole statement.
    pub span: Span,
}

/// One column of a table.
#[derive(Clone, Debug)]
pub struct ColumnDef {
    /// Its name.
    pub name: Ident,
    /// Where its values come from.
    pub kind: ColumnKind,
    /// `COMMENT '…'`.
    pub comment: Option<String>,
    /// The span of the whole definition.
    pub span: Span,
}

/// Where a column's values come from.
#[derive(Clone, Debug)]
pub enum ColumnKind {
    /// The record.
    Physical {
        /// The declared type.
        data_type: DataType,
        /// `NOT NULL`, or part of the primary key.
        not_null: bool,
    },
    /// `name AS expr`: computed from other columns.
    Computed(Expr),
    /// `name type METADATA [FROM 'key'] [VIRTUAL]`: from the record's metadata.
    Metadata {
        /// The declared type.
        data_type: DataType,
        /// `NOT NULL`.
        not_null: bool,
        /// The connector's name for it; the column's own name when `FROM` is left out.
        key: String,
        /// `VIRTUAL`: read-only, omitted when writing.
        is_virtual: bool,
    },
}

/// `WATERMARK FOR column AS expr`.
#[derive(Clone, Debug)]
pub struct Watermark {
    /// The time column.
    pub column: Ident,
    /// The watermark expression, evaluated per row.
    pub expr: Expr,
    /// From `WATERMARK` to the expression's end.
    pub span: Span,
}

/// `CREATE SINK name [WITH (…)] AS query` or `CREATE SINK name FROM relation [WITH (…)]`: a table and the statement that fills it.
#[derive(Clone, Debug)]
pub struct CreateSink {
    /// Its name.
    pub name: ObjectName,
    /// `IF NOT EXISTS`.
    pub if_not_exists: bool,
    /// `OR REPLACE`.
    pub or_replace: bool,
    /// `PRIMARY KEY (…) NOT ENFORCED`, when given in parentheses after the name.
    pub primary_key: Vec<Ident>,
    /// `PARTITIONED BY (…)`.
    pub partitioned_by: Vec<Ident>,
    /// `WITH (…)`.
    pub options: Options,
    /// The query that fills the sink; for `FROM name`, `SELECT * FROM name`.
    pub query: StreamQuery,
    /// The whole statement.
    pub span: Span,
}

/// The kinds of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ViewKind {
    /// `CREATE VIEW`: a name for a query.
    View,
    /// `CREATE STREAM`: a name for a query that is run once for all its readers.
    Stream,
    /// `CREATE MATERIALIZED VIEW`: run once, its rows are kept and can be queried.
    Materialized,
}

/// `CREATE [OR REPLACE] [TEMPORARY] VIEW|STREAM|MATERIALIZED VIEW [IF NOT EXISTS] name [(columns)] AS query`.
#[derive(Clone, Debug)]
pub struct CreateView {
    /// Its name.
    pub name: ObjectName,
    /// The kind of view.
    pub kind: ViewKind,
    /// `IF NOT EXISTS`.
    pub if_not_exists: bool,
    /// `OR REPLACE`.
    pub or_replace: bool,
    /// New names for the query's columns; empty: the query's own.
    pub columns: Vec<Ident>,
    /// `COMMENT '…'`.
    pub comment: Option<String>,
    /// The query; a plain view has no EMIT.
    pub query: StreamQuery,
    /// The whole statement.
    pub span: Span,
}

/// `CREATE FUNCTION name AS 'class'` with a class that stands for a built-in function.
#[derive(Clone, Debug)]
pub struct CreateFunction {
    /// The new name.
    pub name: ObjectName,
    /// `IF NOT EXISTS`.
    pub if_not_exists: bool,
    /// `OR REPLACE`.
    pub or_replace: bool,
    /// The built-in function that it means.
    pub builtin: &'static str,
    /// The whole statement.
    pub span: Span,
}

/// `INSERT INTO table [(columns)] query`.
#[derive(Clone, Debug)]
pub struct Insert {
    /// The target.
    pub table: ObjectName,
    /// The target's columns in the order of the query's; empty: all, in their order.
    pub columns: Vec<Ident>,
    /// The query to insert from.
    pub query: StreamQuery,
    /// The whole statement.
    pub span: Span,
}

/// A query and how its result is emitted.
#[derive(Clone, Debug)]
pub struct StreamQuery {
    /// The query. Old window forms are rewritten to table functions ([`crate::parse::window::as_window_call`]).
    pub query: Box<Query>,
    /// The output clauses; [`Emit::default`] if there are none.
    pub emit: Emit,
    /// The query's span, without the EMIT clause.
    pub span: Span,
}

/// `EMIT … ALLOW LATENESS … LATE DATA TO …`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Emit {
    /// `EMIT …`; `None`: the default of the query.
    pub mode: Option<Spanned<EmitMode>>,
    /// `ALLOW LATENESS interval`.
    pub lateness: Option<Spanned<Interval>>,
    /// `LATE DATA TO sink`.
    pub late_data_to: Option<Spanned<ObjectName>>,
}

/// When rows are emitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EmitMode {
    /// `EMIT ON WINDOW CLOSE`
    OnWindowClose,
    /// `EMIT ON UPDATE`
    OnUpdate,
    /// `EMIT AFTER WATERMARK`
    AfterWatermark,
    /// `EMIT CHANGES`
    Changes,
    /// `EMIT EVERY interval`
    Every(Interval),
}

impl fmt::Display for EmitMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OnWindowClose => f.write_str("EMIT ON WINDOW CLOSE"),
            Self::OnUpdate => f.write_str("EMIT ON UPDATE"),
            Self::AfterWatermark => f.write_str("EMIT AFTER WATERMARK"),
            Self::Changes => f.write_str("EMIT CHANGES"),
            Self::Every(interval) => write!(f, "EMIT EVERY {interval}"),
        }
    }
}

/// A value and its source span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spanned<T> {
    /// The value.
    pub value: T,
    /// Its span.
    pub span: Span,
}

/// `SET key = value`, quoted or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// The key, as written, without quotes.
    pub key: String,
    /// The value, as written, without quotes; empty for RESET.
    pub value: String,
    /// The key's span.
    pub key_span: Span,
    /// The value's span.
    pub value_span: Span,
}

/// The kind of object that a `DROP` removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropKind {
    /// A table, source or sink.
    Table(TableRole),
    /// A view of that kind.
    View(ViewKind),
    /// A name from `CREATE FUNCTION`.
    Function,
}

/// `DROP kind [IF EXISTS] name`.
#[derive(Clone, Debug)]
pub struct DropObject {
    /// The kind of object.
    pub kind: DropKind,
    /// `IF EXISTS`.
    pub if_exists: bool,
    /// Its name.
    pub name: ObjectName,
}

/// `SHOW …`.
#[derive(Clone, Debug)]
pub enum Show {
    /// `SHOW TABLES`
    Tables,
    /// `SHOW SOURCES`
    Sources,
    /// `SHOW SINKS`
    Sinks,
    /// `SHOW VIEWS`
    Views,
    /// `SHOW STREAMS`
    Streams,
    /// `SHOW MATERIALIZED VIEWS`
    MaterializedViews,
    /// `SHOW FUNCTIONS`
    Functions,
    /// `SHOW CREATE TABLE name`, and the like for each kind.
    Create(ObjectName),
    /// `SHOW COLUMNS FROM name`
    Columns(ObjectName),
}

/// The output format of a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExplainFormat {
    /// A human-readable tree.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
    /// For Graphviz.
    Dot,
}

/// `EXPLAIN [ANALYZE] [CHANGELOG] [STATE] [JSON | DOT] [PLAN FOR] statement`; also `EXPLAIN (FORMAT JSON, STATE) …`.
#[derive(Clone, Debug)]
pub(crate) struct Explain {
    /// The output format.
    pub format: ExplainFormat,
    /// Show the kinds of change (they are always part of the JSON form).
    pub changelog: bool,
    /// Show each node's state.
    pub state: bool,
    /// Run it for a while, and show what each node did.
    pub analyze: bool,
    /// The explained statement: a query, an INSERT, a statement set, a CREATE of a view or sink.
    pub statement: Box<Statement>,
}

//! The released syntax tree of statements, and the functions that take or return it.

use std::collections::BTreeMap;
use std::sync::Arc;

use sqlparser::ast::ObjectName;

use crate::batch::reading::Reading;
use crate::batch::{BatchSession, BatchStatement, Reply};
use crate::error::{Diagnostic, Diagnostics, Result, Span};
use crate::normalize;
use crate::parse::ast::{
    self, CreateFunction, CreateSink, CreateTable, CreateView, DropObject, ExplainFormat, Insert, Set, Show, StreamQuery,
};
use crate::parse::script;

/// A whole job.
#[derive(Clone, Debug)]
pub struct Script {
    /// Its statements, in order.
    pub statements: Vec<Statement>,
}

/// One statement.
#[derive(Clone, Debug)]
pub struct Statement {
    /// The statement's kind and contents.
    pub kind: StatementKind,
    /// From its first to its last word, without the `;`.
    pub span: Span,
}

/// The kinds of statement.
#[derive(Clone, Debug)]
pub enum StatementKind {
    /// `CREATE TABLE`, `CREATE SOURCE`, or `CREATE SINK` with columns.
    CreateTable(CreateTable),
    /// `CREATE SINK … AS SELECT` or `… FROM name`.
    CreateSink(CreateSink),
    /// `CREATE VIEW`, `CREATE STREAM`, `CREATE MATERIALIZED VIEW`.
    CreateView(CreateView),
    /// `CREATE FUNCTION … AS 'class'`: another name for a built-in function.
    CreateFunction(CreateFunction),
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
    /// `DESCRIBE name`.
    Describe(ObjectName),
    /// `EXPLAIN`.
    Explain(Explain),
}

/// `EXPLAIN [ANALYZE] [CHANGELOG] [STATE] [JSON | DOT] [PLAN FOR] statement`; also `EXPLAIN (FORMAT JSON, STATE) …`.
#[derive(Clone, Debug)]
pub struct Explain {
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

/// The valid statements of a script, and the errors in the others.
#[derive(Debug)]
pub struct Partial {
    /// The valid statements.
    pub script: Script,
    /// The errors, ordered by position.
    pub errors: Vec<Diagnostic>,
    /// The names that broken CREATE statements would have defined.
    pub broken: Vec<String>,
    /// Whether the valid statements can be trusted. False if a `${variable}` has no value, or a quote is left open.
    pub is_whole: bool,
}

fn released(script: ast::Script) -> Script {
    Script { statements: script.statements.into_iter().map(Statement::encode).collect() }
}

/// Parses all statements of a job. `${name}` is replaced by `variables[name]` first.
///
/// Returns either all statements or all errors found. After an invalid statement, parsing resumes at the next `;`.
pub fn parse(text: &str, variables: &BTreeMap<String, String>) -> Result<Script, Diagnostics> {
    normalize::parse(text, variables).map(released)
}

/// Like [`parse`], but also returns the valid statements, so that the caller can check them for further errors.
pub fn parse_partial(text: &str, variables: &BTreeMap<String, String>) -> Partial {
    let script::Partial { script, errors, broken, is_whole } = normalize::parse_partial(text, variables);
    Partial { script: released(script), errors, broken, is_whole }
}

/// Expands exponents in a statement's literals: 1.5e3 becomes 1500 with a decimal point. Literals of more than 38 digits become
/// DOUBLE.
pub fn write_out_numbers(statement: &mut Statement) {
    let mut decoded = statement.clone().decode();
    normalize::numbers::write_out_numbers(&mut decoded);
    *statement = Statement::encode(decoded);
}

impl BatchSession {
    /// Parses `text` into statements.
    pub fn parse(&self, text: &str) -> Result<Vec<Statement>, Diagnostics> {
        Ok(released(normalize::parse_batch(text, script::SHALLOW_MAX)?).statements)
    }

    /// Like [`parse`](Self::parse), but expressions may be nested as deeply as in a job. The statements must be parsed, executed and
    /// dropped on a thread with [`STACK_BYTES`](Self::STACK_BYTES).
    pub fn parse_nested(&self, text: &str) -> Result<Vec<Statement>, Diagnostics> {
        Ok(released(normalize::parse_batch(text, script::NESTING_MAX)?).statements)
    }

    /// Executes a statement. `reading` reports progress and allows cancellation.
    pub fn execute(&mut self, statement: &Statement, reading: &Arc<Reading>) -> Result<Reply> {
        self.run(&BatchStatement(statement.clone().decode()), reading)
    }
}

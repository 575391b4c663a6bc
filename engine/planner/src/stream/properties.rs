//! Properties of a stream at a point in the plan: its changes, time columns, keys, and stateless steps that are not yet nodes.

use datafusion::common::{DFSchemaRef, Result};
use datafusion::logical_expr::Expr;

use super::implied_bounds;
use super::phrase::{Phrase, reworded};
use super::sql_text::{Names, own_names, spell};
use crate::compile::LogicalStep;
use crate::expr::{clock, plain_column};
use crate::ids::NodeId;
use crate::operators::Port;
use crate::operators::window::WindowSpec;

/// The time attribute of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TimeRole {
    /// Not a time attribute.
    None,
    /// Event time, with a watermark.
    Event,
    /// Event time from the NULL-padded side of an outer join. Rows can't be ordered by the watermark for it.
    PaddedEvent,
    /// `PROCTIME()`.
    Processing,
    /// The start of window number n of the job.
    WindowStart(WindowId),
    /// Its end.
    WindowEnd(WindowId),
    /// Its last millisecond: again a time attribute.
    WindowTime(WindowId),
    /// The window as a value: a ROW of its start and end.
    Window(WindowId),
}

/// Identifies a window function within the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WindowId {
    /// The window function's sequence number.
    pub number: u32,
    /// Whether it uses `PROCTIME()`.
    pub is_processing: bool,
    /// Whether several windows begin at one instant, so that the start alone doesn't identify a window.
    pub is_cumulative: bool,
    /// The window length, if it is fixed.
    pub length_us: Option<i64>,
    /// Whether its windows are sessions.
    pub session: Option<Session>,
}

/// What the bounds of a session hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Session {
    /// The row's time: the aggregation above finds the sessions.
    Pending { gap_us: i64, never_closes: bool },
    /// The bounds of a closed session.
    Assigned,
}

/// How rows of a stream change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// Rows are only added.
    #[default]
    Append,
    /// Rows are added and retracted.
    Retract,
}

impl ChangeKind {
    pub(crate) fn and(self, other: Self) -> Self {
        if self == Self::Append && other == Self::Append { Self::Append } else { Self::Retract }
    }
}

/// A window function that isn't a node yet: the aggregation above may assign its windows itself.
#[derive(Clone, Debug)]
pub(crate) struct PendingWindow {
    pub id: WindowId,
    pub spec: WindowSpec,
    /// The steps before the window, which produce the columns of `input`.
    pub before: Vec<LogicalStep>,
    /// The columns before the window.
    pub input: DFSchemaRef,
    /// The time column in `input`.
    pub time: usize,
    /// The columns after the window: `input`'s, then start, end and time.
    pub output: DFSchemaRef,
    /// Descriptions of `before`, and the display names of the columns of `input`.
    pub notes: Vec<Phrase>,
    pub shown: Vec<String>,
}

/// A point in the plan that downstream nodes read.
#[derive(Clone, Debug)]
pub(crate) struct Stream {
    /// The node whose output it is, before `steps`.
    pub node: NodeId,
    /// Which of its outputs.
    pub port: Port,
    /// That output's columns.
    pub base: DFSchemaRef,
    /// A window function between the node and `steps`.
    pub window: Option<PendingWindow>,
    /// Stateless steps to be fused into the next chain.
    pub steps: Vec<LogicalStep>,
    /// The columns after `steps`.
    pub schema: DFSchemaRef,
    /// One for each column of `schema`.
    pub roles: Vec<TimeRole>,
    pub kind: ChangeKind,
    /// Whether the stream has a watermark.
    pub has_watermark: bool,
    /// Sets of columns of `schema` that uniquely identify a row.
    pub unique_keys: Vec<Vec<usize>>,
    /// A node, and the columns of `schema` by which its rows are spread over the cores. Invalid after another exchange.
    pub partitioned_at: Option<(NodeId, Vec<usize>)>,
    /// The display names of the columns in EXPLAIN. Unnamed columns are shown as their expression.
    pub shown: Vec<String>,
    /// Descriptions of `steps` for EXPLAIN.
    pub notes: Vec<Phrase>,
}

impl Stream {
    /// The direct output of a node.
    pub(crate) fn behind(node: NodeId, schema: DFSchemaRef, roles: Vec<TimeRole>, kind: ChangeKind, has_watermark: bool) -> Self {
        debug_assert_eq!(schema.fields().len(), roles.len());
        let shown = own_names(&schema);
        Self {
            node,
            port: crate::operators::PORT_MAIN,
            base: schema.clone(),
            window: None,
            steps: Vec::new(),
            schema,
            roles,
            kind,
            has_watermark,
            unique_keys: Vec::new(),
            partitioned_at: None,
            shown,
            notes: Vec::new(),
        }
    }

    /// How expressions over its columns are shown.
    pub(crate) fn names(&self) -> Names<'_> {
        Names { schema: &self.schema, shown: &self.shown }
    }

    /// The same rows through a filter.
    pub(crate) fn filter(mut self, predicate: &Expr) -> Self {
        let released = spell(predicate, self.names());
        let printed = self.names().qualified().map(|shown| spell(predicate, Names { schema: &self.schema, shown: &shown }));
        self.notes.push(Phrase::from("filter ").then(reworded(printed.unwrap_or_else(|| released.clone()), released)));
        self.steps.push(LogicalStep::Filter(predicate.clone()));
        self
    }

    /// The same rows with computed columns; time roles follow plain columns.
    pub(crate) fn project(mut self, exprs: &[Expr], schema: &DFSchemaRef) -> Result<Self> {
        let mut roles = Vec::with_capacity(exprs.len());
        let mut origin = Vec::with_capacity(exprs.len());
        for expr in exprs {
            let source = plain_column(expr).and_then(|column| self.schema.maybe_index_of_column(column));
            origin.push(source);
            roles.push(match source {
                Some(at) => self.roles[at],
                None if clock::is_proctime(expr) => TimeRole::Processing,
                None => implied_bounds::role(&self, expr),
            });
        }

        let moved = |key: &Vec<usize>| key.iter().map(|k| origin.iter().position(|o| *o == Some(*k))).collect::<Option<Vec<_>>>();
        self.unique_keys = self.unique_keys.iter().filter_map(moved).collect();
        self.partitioned_at = self.partitioned_at.take().and_then(|(node, key)| Some((node, moved(&key)?)));
        self.roles = roles;

        let mut shown = Vec::new();
        let mut items = Vec::new();
        let mut computes = false;
        let qualified = self.names().qualified();

        let mut printed = Vec::new();
        for (at, expr) in exprs.iter().enumerate() {
            let spelled = spell(expr, self.names());
            let name = schema.field(at).name();
            let is_made = is_made(expr, name);
            if let Some(shown) = &qualified {
                let value = spell(expr, Names { schema: &self.schema, shown });
                printed.push(if is_made || *name == spelled { value } else { format!("{value} AS {name}") });
            }

            match origin[at] {
                Some(_) if is_made || *name == spelled => {
                    items.push(spelled.clone());
                    shown.push(spelled);
                }
                None if is_made => {
                    computes = true;
                    items.push(spelled.clone());
                    shown.push(spelled);
                }
                _ => {
                    computes |= origin[at].is_none() && *name != spelled;
                    items.push(if *name == spelled { spelled } else { format!("{spelled} AS {name}") });
                    shown.push(name.clone());
                }
            }
        }

        // Expressions that the optimizer hoisted are displayed inline where they are used.
        let is_ahead = |at: &usize| {
            let name = schema.field(*at).name();
            origin[*at].is_some() || name.starts_with("__common_expr") || name.starts_with("__datafusion")
        };
        if computes && !(0..exprs.len()).all(|at| is_ahead(&at)) {
            let printed = if qualified.is_some() { &printed } else { &items };
            self.notes.push(Phrase::from("project ").then(reworded(printed.join(", "), items.join(", "))));
        }

        self.shown = shown;
        self.schema = schema.clone();
        self.steps.push(LogicalStep::Project(exprs.to_vec(), schema.clone()));
        Ok(self)
    }

    /// The same columns under other names.
    pub(crate) fn rename(mut self, schema: &DFSchemaRef) -> Self {
        self.schema = schema.clone();
        self.steps.push(LogicalStep::Rename(schema.clone()));
        self
    }
}

/// Whether a computed column's name was generated, by our planner or by DataFusion.
fn is_made(expr: &Expr, name: &str) -> bool {
    let unnamed = match expr {
        Expr::Alias(alias) => alias.expr.as_ref(),
        other => other,
    };
    // An optimizer rule that changes an expression keeps its old name: `count(Int64(1))`, `Boolean(NULL)`.
    name.starts_with("__") || *name == unnamed.schema_name().to_string() || name.contains(['(', '[']) || name.contains(" AS ")
}

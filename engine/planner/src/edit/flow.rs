//! The rows on an edge of the plan: the sources and stateful operators that they come from, and what stateless steps did to them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::NullHandling;
use datafusion::physical_expr::split_conjunction;

use super::term::{Column, Physical, Scope, Term, joined, name, term, type_suffix, type_text};
use crate::operators::chain::{FusedChain, Step, time_fields};
use crate::operators::window::{WindowSpec, WindowTime};
use crate::stream::op::UnnestOp;

#[derive(Clone, Debug, Default)]
pub(super) struct Flow {
    /// The rows before `filters`: an operator's id, or a union or an expansion of other rows.
    pub base: Term,
    /// Each condition, with its expression and the columns that this is over.
    pub filters: BTreeMap<Term, (Physical, Rc<[Column]>)>,
    pub columns: Rc<[Column]>,
    /// The nearest sources and stateful operators, as nodes of the plan.
    pub origins: BTreeSet<usize>,
    pub retracts: bool,
    /// Whether the current rows of `origins` don't determine these rows, as behind a lookup, or for late rows.
    pub is_transient: bool,
    /// How many steps have multiplied the rows. It tells the columns of two equal steps apart.
    pub expansions: usize,
    /// For the input of a descriptor, its node and the number of the edge.
    pub reader: Option<(usize, usize)>,
}

impl Flow {
    pub(super) fn behind(node: usize, id: &str, columns: Vec<Column>, retracts: bool) -> Self {
        Self { base: id.into(), columns: columns.into(), origins: [node].into(), retracts, ..Self::default() }
    }

    /// Late or rejected rows, whichever node they come from.
    pub(super) fn side_output(what: &str, schema: &Schema) -> Self {
        let columns = schema.fields().iter().map(|field| Column::new(name(field.name()), field, [])).collect();
        Self { base: what.into(), columns, is_transient: true, ..Self::default() }
    }

    /// Says which rows these are, whatever their columns.
    pub(super) fn rows(&self) -> Term {
        if self.filters.is_empty() {
            return self.base.clone();
        }
        term(format!("{} where {}", self.base, joined(self.filters.keys(), " and ")))
    }

    pub(super) fn terms(&self, columns: &[usize]) -> Vec<String> {
        columns.iter().map(|at| self.columns[*at].term.to_string()).collect()
    }

    pub(super) fn time(&self, time: WindowTime) -> &str {
        match time {
            WindowTime::Column(column) => &self.columns[column].term,
            WindowTime::Processing => "now()",
        }
    }

    /// The same values as the columns of `schema`.
    pub(super) fn with_schema(self, schema: &Schema) -> Self {
        let columns = self.columns.iter().zip(schema.fields()).map(|(column, field)| column.with_field(field)).collect();
        Self { columns, ..self }
    }

    pub(super) fn through(mut self, chain: &FusedChain) -> Self {
        if chain.uses_time() {
            self.columns = self.columns.iter().cloned().chain(clock_columns()).collect();
        }

        for step in chain.steps() {
            let input = self.columns.clone();
            let scope = Scope::new(&input);
            self.columns = match step {
                Step::Filter { predicate, keep, schema } => {
                    for condition in split_conjunction(predicate) {
                        self.filters.insert(scope.term(condition), (condition.clone(), input.clone()));
                    }
                    keep.iter().zip(schema.fields()).map(|(at, field)| input[*at].with_field(field)).collect()
                }
                Step::Project { exprs, schema } => {
                    exprs.iter().zip(schema.fields()).map(|(expr, field)| scope.column(expr, field)).collect()
                }
            };
        }

        self.with_schema(chain.output())
    }

    /// The rows for which the last column is true, without it.
    pub(super) fn filtered_by_last_column(&self) -> Self {
        let Some((condition, columns)) = self.columns.split_last() else { return self.clone() };
        Self { base: term(format!("{} where {}", self.base, condition.term)), columns: columns.into(), ..self.clone() }
    }

    /// Other rows that are made from these.
    pub(super) fn expanded(self, how: &str, columns: Vec<Column>) -> Self {
        let base = term(format!("{how} of ({})", self.rows()));
        Self { base, filters: BTreeMap::new(), columns: columns.into(), expansions: self.expansions + 1, ..self }
    }

    /// A name for the columns that the next expansion adds.
    pub(super) fn next_expansion(&self, what: &str) -> String {
        format!("{what}{}", self.expansions + 1)
    }

    pub(super) fn union(mut branches: Vec<Self>, schema: &Schema) -> Self {
        if let [only] = &branches[..] {
            return only.clone().with_schema(schema);
        }

        branches.sort_by_cached_key(Self::rows);
        let columns = schema.fields().iter().enumerate().map(|(at, field)| {
            let parts = || branches.iter().map(|branch| &branch.columns[at]);
            Column::new(format!("union({})", joined(parts().map(|part| &part.term), ", ")), field, parts())
        });

        Self {
            base: term(format!("union({})", joined(branches.iter().map(Self::rows), "; "))),
            filters: BTreeMap::new(),
            columns: columns.collect(),
            origins: branches.iter().flat_map(|branch| branch.origins.iter().copied()).collect(),
            retracts: branches.iter().any(|branch| branch.retracts),
            is_transient: branches.iter().any(|branch| branch.is_transient),
            expansions: branches.iter().map(|branch| branch.expansions).max().unwrap_or(0),
            reader: None,
        }
    }

    pub(super) fn unnested(self, op: &UnnestOp, schema: &Schema) -> Self {
        let UnnestOp { input: _, lists, structs, options, names: _ } = op;
        let element = self.next_expansion("element");

        let mut texts = Vec::new();
        for (at, column) in self.columns.iter().enumerate() {
            let depths = lists.iter().filter(|(list, _)| *list == at).map(|(_, depth)| depth);
            match column.data_type() {
                DataType::Struct(fields) if structs.contains(&at) => {
                    let member = |field: &Arc<arrow::datatypes::Field>| {
                        format!("{}.{}{}", column.term, name(field.name()), type_suffix(field.data_type()))
                    };
                    texts.extend(fields.iter().map(|field| (member(field), column)));
                }
                _ if depths.clone().next().is_none() => texts.push((column.term.to_string(), column)),
                _ => {}
            }

            texts.extend(depths.map(|depth| (format!("{element}({}, {depth})", column.term), column)));
        }

        let columns =
            texts.into_iter().zip(schema.fields()).map(|((text, from), field)| Column::new(text, field, [from])).collect();

        let kind = match options.null_handling {
            NullHandling::Drop => "unnest",
            NullHandling::Preserve => "unnest keeping null",
            NullHandling::PreserveAndExpandEmpty => "outer unnest",
        };

        let lists = joined(lists.iter().map(|(at, depth)| format!("{}, {depth}", self.columns[*at].term)), "; ");
        self.expanded(&format!("{kind}({lists})"), columns)
    }

    pub(super) fn with_windows(self, time: WindowTime, spec: WindowSpec, schema: &Schema) -> Self {
        let window = format!("{spec} by {}", self.time(time));
        let prefix = self.next_expansion("window");
        let bounds = ["start", "end", "time"].into_iter().zip(&schema.fields()[self.columns.len()..]);
        let bounds = bounds.map(|(bound, field)| Column::new(format!("{prefix}_{bound}({window})"), field, []));
        let columns = self.columns.iter().cloned().chain(bounds).collect();
        self.expanded(&window, columns)
    }

    /// The columns in their order, with their types.
    pub(super) fn layout(&self) -> String {
        let column = |column: &Column| {
            format!(
                "{} {}{}",
                column.term,
                type_text(column.data_type()),
                if column.field.is_nullable() { "" } else { " not null" }
            )
        };
        joined(self.columns.iter().map(column), ", ")
    }
}

/// The hidden columns of a chain that uses time.
pub(super) fn clock_columns() -> Vec<Column> {
    let columns = ["now()", "watermark()"].into_iter().zip(time_fields());
    columns.map(|(text, field)| Column::new(text.to_owned(), &Arc::new(field), [])).collect()
}

/// The conditions that `filter` applies to `columns`.
pub(super) fn conditions(filter: &FusedChain, columns: Vec<Column>) -> String {
    joined(Flow { columns: columns.into(), ..Flow::default() }.through(filter).filters.keys(), " and ")
}

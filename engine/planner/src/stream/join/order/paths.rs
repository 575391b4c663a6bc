//! A region as a delta join: the path of each input's changes, and the indexes that it reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};

use super::facts::Facts;
use super::region::Region;
use super::{Inputs, Paths};
use crate::expr;
use crate::stream::io::row_keys::exact_column;
use crate::tree::Walk;

/// A join of n inputs has n × (n − 1) lookups, each with an exchange.
const INPUTS_MAX: usize = 12;

/// An input, and one of its [columns](DeltaInput::columns).
pub(crate) type InputColumn = (usize, usize);

/// Says which rows an index has, whatever a query calls them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct IndexedRows {
    plan: Arc<LogicalPlan>,
    columns: Vec<Expr>,
    /// How many earlier inputs of its region are the same. They can't share indexes, as they change one after the other.
    repetition: usize,
}

#[derive(Debug)]
pub(crate) struct DeltaInput {
    pub name: String,
    pub plan: Arc<LogicalPlan>,
    /// The columns of `plan`, then the keys that are computed from them.
    pub columns: Vec<Expr>,
    pub rows: IndexedRows,
    /// Sets of columns of `plan` that are declared or proven unique.
    keys: Vec<Vec<usize>>,
}

impl DeltaInput {
    pub(super) fn is_unique(&self, key: &[usize]) -> bool {
        let columns = Vec::from_iter(key.iter().filter_map(|at| exact_column(&self.columns[*at], self.plan.schema())));
        self.keys.iter().any(|unique| unique.iter().all(|column| columns.contains(column)))
    }
}

#[derive(Debug)]
pub(crate) struct Path {
    pub start: usize,
    pub lookups: Vec<Lookup>,
}

#[derive(Debug)]
pub(crate) struct Lookup {
    pub input: usize,
    /// The key of its index, and the columns of earlier inputs that have those values.
    pub key: Vec<usize>,
    pub values: Vec<InputColumn>,
    /// What is tested on each pair.
    pub equalities: Vec<[InputColumn; 2]>,
    pub conditions: Vec<Expr>,
}

#[derive(Debug)]
pub(crate) struct DeltaRegion {
    pub inputs: Vec<DeltaInput>,
    /// Sets of columns that are equal.
    pub classes: Vec<Vec<InputColumn>>,
    /// The other conditions, each with the inputs that it reads.
    pub conditions: Vec<(Expr, Inputs)>,
    /// One for each input, that of the largest first.
    pub paths: Vec<Path>,
    /// The user asked for it, or the job has stored it. Otherwise the planner may still join it pairwise.
    pub is_required: bool,
}

impl DeltaRegion {
    /// The region without paths. The error says why it can't be a delta join.
    pub(super) fn new(region: &Region<'_>, facts: &[Facts], names: &[String]) -> Result<Self, String> {
        if region.inputs.len() > INPUTS_MAX {
            return Err(format!("there are more than {INPUTS_MAX} inputs"));
        }
        if region.written.iter().any(|join| join.equalities.is_empty() || join.equalities.len() < join.keys.len()) {
            return Err("a key is not a plain equality between two inputs".to_owned());
        }

        let mut columns: Vec<Vec<Expr>> = region.inputs.iter().map(|input| expr::columns(input.schema())).collect();
        let of_operands = region.classes();
        let mut classes = vec![Vec::new(); region.operands.len()];
        for (at, operand) in region.operands.iter().enumerate() {
            let schema = region.inputs[operand.input].schema();
            let own = &mut columns[operand.input];
            if !operand.expr.get_type(schema).is_ok_and(|kind| !kind.is_floating() && !kind.is_nested()) {
                return Err("a key has a floating-point or nested type".to_owned());
            }
            let column = own.iter().position(|known| known == operand.expr).unwrap_or(own.len());
            own.extend((column == own.len()).then(|| operand.expr.clone()));
            classes[of_operands.of(at)].push((operand.input, column));
        }

        classes.retain(|class| !class.is_empty());
        let mut inputs: Vec<DeltaInput> = Vec::new();
        for (at, (plan, columns)) in region.inputs.iter().zip(columns).enumerate() {
            let numbered = columns.iter().map(|column| by_position(column, plan.schema())).collect();
            let mut rows = IndexedRows { plan: without_alias(plan), columns: numbered, repetition: 0 };
            while inputs.iter().any(|earlier| earlier.rows == rows) {
                rows.repetition += 1;
            }

            inputs.push(DeltaInput {
                name: names[at].clone(),
                plan: Arc::clone(plan),
                columns,
                rows,
                keys: facts[at].keys.clone(),
            });
        }

        let conditions = region.written.iter().flat_map(|join| join.others.clone()).collect();
        Ok(Self { inputs, classes, conditions, paths: Vec::new(), is_required: false })
    }

    /// `None` unless there is an order for each input, which reaches all others by keys.
    pub(super) fn paths_for(&self, orders: &Paths) -> Option<Vec<Path>> {
        let has_all =
            |inputs: &[usize]| inputs.len() == self.inputs.len() && (0..self.inputs.len()).all(|input| inputs.contains(&input));
        let is_complete =
            orders.iter().all(|order| has_all(order)) && has_all(&Vec::from_iter(orders.iter().map(|order| order[0])));
        is_complete.then(|| orders.iter().map(|order| self.path(order)).collect())?
    }

    /// The inverse of [`paths_for`](Self::paths_for).
    pub(crate) fn orders(&self) -> Paths {
        self.paths.iter().map(|path| [path.start].into_iter().chain(path.lookups.iter().map(|it| it.input)).collect()).collect()
    }

    fn path(&self, order: &[usize]) -> Option<Path> {
        let mut compared = BTreeSet::new();
        let mut waiting = self.conditions.clone();
        let mut lookups = Vec::new();
        for (step, &input) in order.iter().enumerate().skip(1) {
            let mut key = Vec::new();
            let mut equalities = Vec::new();
            for class in &self.classes {
                let own = class.iter().copied().find(|column| column.0 == input);
                let known = order[..step].iter().find_map(|earlier| class.iter().copied().find(|column| column.0 == *earlier));
                let (Some(own), Some(known)) = (own, known) else { continue };
                key.push([own, known]);
                compared.extend([own, known]);
                let others = class.iter().filter(|column| order[..=step].contains(&column.0) && compared.insert(**column));
                equalities.extend(others.map(|other| [*other, known]));
            }

            // A unique key finds the same row, and its index serves more paths.
            let DeltaInput { plan, columns, keys, .. } = &self.inputs[input];
            let source = |[own, _]: &[InputColumn; 2]| exact_column(&columns[own.1], plan.schema());
            let is_known = |column: &usize| key.iter().any(|pair| source(pair) == Some(*column));
            if let Some(unique) = keys.iter().find(|unique| !unique.is_empty() && unique.iter().all(is_known)) {
                equalities.extend(key.extract_if(.., |pair| source(pair).is_none_or(|column| !unique.contains(&column))));
            }
            key.sort_unstable();

            let (key, values): (Vec<usize>, Vec<InputColumn>) = key.into_iter().map(|[own, known]| (own.1, known)).unzip();
            let joined = order[..=step].iter().fold(0, |all: Inputs, input| all | 1 << input);
            let conditions = waiting.extract_if(.., |(_, read)| *read & !joined == 0).map(|(condition, _)| condition).collect();
            lookups.push((!key.is_empty()).then_some(Lookup { input, key, values, equalities, conditions })?);
        }

        Some(Path { start: order[0], lookups })
    }

    /// The input and the key of each index that it reads.
    pub(crate) fn indexes(&self) -> BTreeSet<(usize, &[usize])> {
        self.paths.iter().flat_map(|path| &path.lookups).map(|lookup| (lookup.input, lookup.key.as_slice())).collect()
    }

    pub(crate) fn column(&self, column: &Column) -> Option<InputColumn> {
        self.inputs.iter().enumerate().find_map(|(at, input)| {
            let is_it = |own: &Expr| matches!(own, Expr::Column(own) if own == column);
            Some((at, input.columns.iter().position(is_it)?))
        })
    }

    pub(crate) fn read_by(&self, condition: &Expr) -> BTreeSet<InputColumn> {
        condition.column_refs().into_iter().filter_map(|column| self.column(column)).collect()
    }
}

fn without_alias(plan: &Arc<LogicalPlan>) -> Arc<LogicalPlan> {
    if let LogicalPlan::SubqueryAlias(alias) = plan.as_ref() { without_alias(&alias.input) } else { Arc::clone(plan) }
}

/// `expr` with its columns named by their positions.
fn by_position(expr: &Expr, schema: &DFSchema) -> Expr {
    let renamed = expr.clone().transform_up(|part| {
        let at = if let Expr::Column(column) = &part { schema.maybe_index_of_column(column) } else { None };
        Ok(at.map_or(Transformed::no(part), |at| Transformed::yes(Expr::Column(Column::new_unqualified(at.to_string())))))
    });
    renamed.map_or_else(|_| expr.clone(), |renamed| renamed.data)
}

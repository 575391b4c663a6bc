//! What is known about the rows of a join's input. Only the choice of an order relies on it, except for `has_time`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, Filter, JoinType, LogicalPlan, Operator, TableScan};

use crate::bind::context::{Leaf, LeafKind};
use crate::bind::table::PlannedTable;
use crate::expr::{any_expression, clock, literal};
use crate::stream::io::row_keys::{exact_column, keeps_rows, moved};
use crate::tree::Walk;

/// The shares of rows that conditions are taken to keep, as in System R.
const EQUAL_SHARE: f64 = 0.1;
const RANGE_SHARE: f64 = 1.0 / 3.0;
const UNEQUAL_SHARE: f64 = 0.9;
/// Conditions are seldom independent, so many of them count no more than this.
const SHARE_MIN: f64 = 0.001;
/// For a condition that compares several inputs, or asks for a partner.
pub(super) const OTHER_SHARE: f64 = 0.5;

#[derive(Clone, Debug)]
pub(super) struct Facts {
    /// The rows before any filter.
    pub rows: Option<f64>,
    /// The share of them that filters keep.
    pub share: f64,
    /// Sets of columns that are unique.
    pub keys: Vec<Vec<usize>>,
    /// An outer join may repeat rows, so `rows` and `keys` are only estimates.
    pub may_repeat: bool,
    pub tables: BTreeSet<String>,
    /// Whether a column may be a time attribute.
    pub has_time: bool,
}

impl Default for Facts {
    fn default() -> Self {
        Self { rows: None, share: 1.0, keys: Vec::new(), may_repeat: false, tables: BTreeSet::new(), has_time: false }
    }
}

/// The relations that a query may read.
pub(super) struct Tables<'a> {
    pub planned: &'a HashMap<String, PlannedTable>,
    pub rows: &'a BTreeMap<String, u64>,
    pub shared: HashMap<String, Facts>,
}

impl Tables<'_> {
    pub(super) fn facts(&self, plan: &LogicalPlan) -> Facts {
        let mut tables = BTreeSet::new();
        let mut has_time = false;
        let _always_walks = plan.apply(|node| {
            if let LogicalPlan::TableScan(scan) = node {
                let facts = self.of_scan(scan);
                has_time |= facts.has_time;
                tables.extend(facts.tables);
            }
            has_time |= matches!(node, LogicalPlan::Extension(_)) || any_expression(node, clock::needs_time);
            Ok(TreeNodeRecursion::Continue)
        });

        Facts { tables, has_time, ..self.estimate(plan) }
    }

    fn of_scan(&self, scan: &TableScan) -> Facts {
        let Some(leaf) = scan.source.downcast_ref::<Leaf>() else { return Facts::default() };
        let whole = match self.planned.get(&leaf.name).filter(|_| leaf.kind == LeafKind::Table) {
            Some(table) => Facts {
                rows: self.rows.get(&leaf.name).map(|rows| *rows as f64),
                share: 1.0,
                keys: Some(table.def.primary_key.clone()).filter(|key| !key.is_empty()).into_iter().collect(),
                may_repeat: false,
                tables: [leaf.name.clone()].into(),
                has_time: table.watermark.is_some() || table.computed.iter().flatten().any(clock::needs_time),
            },
            None => self.shared.get(&leaf.name).cloned().unwrap_or_else(|| Facts { has_time: true, ..Facts::default() }),
        };

        let columns: Vec<_> =
            scan.projected_schema.fields().iter().map(|field| leaf.schema.index_of(field.name()).ok()).collect();
        Facts { keys: moved(&whole.keys, &columns), ..whole }
    }

    /// Its rows, share and keys.
    fn estimate(&self, plan: &LogicalPlan) -> Facts {
        match plan {
            LogicalPlan::TableScan(scan) => self.of_scan(scan),
            LogicalPlan::Values(values) => Facts { rows: Some(values.values.len() as f64), ..Facts::default() },
            LogicalPlan::Projection(projection) => {
                let input = self.estimate(&projection.input);
                let columns: Vec<_> = projection.expr.iter().map(|expr| exact_column(expr, projection.input.schema())).collect();
                Facts { keys: moved(&input.keys, &columns), ..input }
            }
            LogicalPlan::Filter(filter) => filtered(self.estimate(&filter.input), filter),
            LogicalPlan::Aggregate(groups) if groups.group_expr.is_empty() => {
                Facts { rows: Some(1.0), keys: vec![Vec::new()], ..Facts::default() }
            }
            LogicalPlan::Aggregate(groups) => {
                let key = (0..groups.schema.fields().len() - groups.aggr_expr.len()).collect();
                Facts { rows: self.estimate(&groups.input).rows, keys: vec![key], ..Facts::default() }
            }
            LogicalPlan::Join(join) => match join.join_type {
                JoinType::Left => Facts { may_repeat: true, ..self.estimate(&join.left) },
                JoinType::LeftMark => self.estimate(&join.left),
                JoinType::LeftSemi | JoinType::LeftAnti => {
                    let left = self.estimate(&join.left);
                    Facts { share: left.share * OTHER_SHARE, ..left }
                }
                _ => Facts::default(),
            },
            _ if keeps_rows(plan) => self.estimate(plan.inputs()[0]),
            _ => Facts::default(),
        }
    }
}

fn filtered(mut facts: Facts, filter: &Filter) -> Facts {
    for condition in split_conjunction(&filter.predicate) {
        let share = match condition {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
                // The rest of a key is unique among the rows that have one value here.
                let fixed = literal(right).and_then(|_| exact_column(left, filter.input.schema()));
                for key in &mut facts.keys {
                    key.retain(|column| Some(*column) != fixed);
                }
                EQUAL_SHARE
            }
            Expr::BinaryExpr(BinaryExpr { op: Operator::NotEq, .. }) | Expr::IsNotNull(_) | Expr::Not(_) => UNEQUAL_SHARE,
            Expr::InList(list) if list.negated => UNEQUAL_SHARE,
            Expr::Like(like) if like.negated => UNEQUAL_SHARE,
            Expr::Like(_) => EQUAL_SHARE,
            _ => RANGE_SHARE,
        };
        facts.share = (facts.share * share).max(SHARE_MIN);
    }

    facts
}

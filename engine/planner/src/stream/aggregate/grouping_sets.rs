//! GROUP BY with GROUPING SETS, ROLLUP and CUBE: one branch per set, then one aggregation.

use std::collections::HashMap;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DataFusionError, ScalarValue};
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, GroupingSet, bitwise_and, cast, lit};

use crate::error::{Code, Result};
use crate::expr::column_at;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::properties::Stream;
use crate::stream::row_identity;
use crate::stream::sql_text::spell;
use crate::tree::Walk;

/// The maximum number of keys across all sets. Each takes one bit of a set's id.
const KEYS_MAX: usize = 63;

impl Builder<'_> {
    /// Emits each row once per grouping set, with NULL for keys outside the set and the set's id as an extra key. The id has a
    /// bit for each absent key; its higher bits count earlier sets with the same keys. This is DataFusion's encoding, which
    /// GROUPING() reads.
    pub(crate) fn grouping_sets(
        &mut self,
        aggregate: &Aggregate,
        sets: &GroupingSet,
        input: Stream,
        emission: &Emission,
    ) -> Result<Stream> {
        let all: Vec<Expr> = sets.distinct_expr().into_iter().cloned().collect();
        let lists: Vec<Vec<Expr>> = match sets {
            GroupingSet::GroupingSets(lists) => lists.clone(),
            GroupingSet::Rollup(exprs) => (0..=exprs.len()).rev().map(|n| exprs[..n].to_vec()).collect(),
            GroupingSet::Cube(exprs) => (0..1u32 << exprs.len().min(16))
                .rev()
                .map(|bits| {
                    (0..exprs.len()).filter(|i| bits >> (exprs.len() - 1 - i) & 1 == 1).map(|i| exprs[i].clone()).collect()
                })
                .collect(),
        };

        // Each set is a grouping of its own: over a window function it needs the window's bounds.
        let mut has_window = false;
        for list in &lists {
            has_window |= super::window::group_window(self, &input, list)?.is_some();
        }

        let (input, identity) = if has_window { (input, None) } else { row_identity::pass(self, input)? };
        let width = all.len();
        if width > KEYS_MAX {
            let what = format!("the grouping sets have too many keys ({width})");
            return Err(self.unsupported(
                Code::Unsupported,
                &what,
                &format!("use at most {KEYS_MAX} different keys across all sets"),
            ));
        }

        let ids = set_ids(&all, &lists);
        let id_type = aggregate.schema.field(width).data_type().clone();
        let mask = (1_u64 << width) - 1;

        // DataFusion's type is too narrow for sets that name the same keys in another order.
        let fits = id_type.primitive_width().is_some_and(|bytes| ids.iter().all(|id| bytes == 8 || id >> (8 * bytes) == 0));
        let kept_type = if fits { id_type.clone() } else { DataType::UInt64 };

        // Keys that every set has keep their role (window bounds must be among them).
        let mut branches = Vec::new();
        let mut names: Vec<String> = (0..width).map(|i| format!("__key{i}")).collect();
        names.push(Aggregate::INTERNAL_GROUPING_ID.into());

        let others: Vec<Expr> = (0..input.schema.fields().len()).map(|at| column_at(&input.schema, at)).collect();
        for i in 0..others.len() {
            names.push(format!("__in{i}"));
        }

        let mut branch_schema = None;
        for (list, id) in lists.iter().zip(&ids) {
            let mut exprs = Vec::new();
            for key in &all {
                if list.contains(key) {
                    exprs.push(key.clone());
                } else {
                    let kind = key.get_type(input.schema.as_ref()).map_err(|e| self.refuse(&e))?;
                    let null = ScalarValue::try_from(&kind).map_err(|e| self.refuse(&e))?;
                    exprs.push(Expr::Literal(null, None));
                }
            }

            let id = ScalarValue::UInt64(Some(*id)).cast_to(&kept_type).map_err(|e| self.refuse(&e))?;
            exprs.push(Expr::Literal(id, None));
            exprs.extend(others.iter().cloned());

            let branch = self.columns(input.clone(), exprs, &names)?;
            branch_schema.get_or_insert_with(|| branch.schema.clone());
            branches.push(branch);
        }

        let Some(schema) = branch_schema else {
            return Err(self.unsupported(Code::InvalidArgument, "GROUPING SETS is empty", "list at least one set"));
        };

        let mut united = self.union(branches, &schema)?;
        if ids.iter().any(|id| id & !mask != 0) {
            // This name lets us detect and reject checkpoints in which sets with the same keys shared one group.
            self.plan[united.node].name = format!("RepeatedSets#{}", united.node);
        }

        united.shown = all.iter().map(|key| spell(key, input.names())).collect();
        united.shown.push("grouping set".into());
        united.shown.extend(input.shown.iter().cloned());
        self.plan[united.node].text.shown.clone_from(&united.shown);

        let identity = identity.map(|columns| [width].into_iter().chain(columns.into_iter().map(|at| width + 1 + at)).collect());
        row_identity::note(self, &united, identity);

        let keys: Vec<Expr> = (0..=width).map(|at| column_at(&united.schema, at)).collect();
        let renames: HashMap<String, String> =
            (0..others.len()).map(|i| (others[i].to_string(), names[width + 1 + i].clone())).collect();
        let rebind = |expr: &Expr| -> Result<Expr, DataFusionError> {
            expr.clone()
                .transform_up(|e| {
                    Ok(match &e {
                        Expr::Column(c) => match renames.get(&Expr::Column(c.clone()).to_string()) {
                            Some(name) => Transformed::yes(Expr::Column(Column::new_unqualified(name))),
                            None => Transformed::no(e),
                        },
                        _ => Transformed::no(e),
                    })
                })
                .map(|t| t.data)
        };

        let calls = aggregate.aggr_expr.iter().map(rebind).collect::<Result<Vec<_>, _>>().map_err(|e| self.refuse(&e))?;
        let totals: Vec<u64> = ids.into_iter().filter(|id| id & mask == mask).collect();
        let grouped = self.aggregate_over(united, &keys, &calls, &aggregate.schema, emission, &totals)?;
        if fits {
            return Ok(grouped);
        }

        let exprs: Vec<Expr> = (0..grouped.schema.fields().len())
            .map(|at| {
                let column = column_at(&grouped.schema, at);
                if at == width { cast(bitwise_and(column, lit(mask)), id_type.clone()) } else { column }
            })
            .collect();
        grouped.project(&exprs, &aggregate.schema).map_err(|e| self.refuse(&e))
    }
}

/// The ids of grouping sets over the keys `all`.
fn set_ids(all: &[Expr], sets: &[Vec<Expr>]) -> Vec<u64> {
    let mut known: HashMap<u64, u64> = HashMap::new();
    let mut id_of = |set: &Vec<Expr>| {
        let mask = all.iter().fold(0, |mask, key| mask << 1 | u64::from(!set.contains(key)));
        let before = known.entry(mask).or_default();
        *before += 1;
        mask | (*before - 1) << all.len()
    };
    sets.iter().map(&mut id_of).collect()
}

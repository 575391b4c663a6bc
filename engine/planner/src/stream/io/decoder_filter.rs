//! Gives a source the simple conditions of the filters that read it, so that its decoder skips the texts of rejected rows.
//!
//! It looks at the finished plan, and only where nothing but filters see those rows. So no state and no result depends on it.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, InListExpr, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};

use crate::format::filter::{Condition, RowFilter};
use crate::ids::NodeId;
use crate::operators::RowPolicy;
use crate::operators::chain::{FusedChain, Step};
use crate::runtime::graph::SourceSpec;
use crate::stream::builder::Builder;
use crate::stream::op::StreamOp;
use crate::stream::plan::StreamPlan;

/// More parts of conditions would cost more than they save.
const PARTS_MAX: usize = 32;

type Expr = Arc<dyn PhysicalExpr>;

pub(crate) fn push_down(builder: &mut Builder<'_>) {
    // Replacing a wrapped source would lose its wrapper.
    if builder.wrap_source.is_some() {
        return;
    }

    let filters = Vec::from_iter(builder.plan.iter().filter_map(|(id, node)| match &node.op {
        // A dead letter must have all values of its row.
        StreamOp::Source(source)
            if matches!(source.connector, "kafka" | "filesystem") && node.policy != RowPolicy::DeadLetter =>
        {
            let filter = filter_of(&builder.plan, id, &source.spec)?;
            Some((id, source.spec.source.capabilities().pushdown?.with_row_filter(&filter)?, filter.texts))
        }
        _ => None,
    }));

    for (id, filtered, texts) in filters {
        let node = &mut builder.plan[id];
        if let StreamOp::Source(source) = &mut node.op {
            source.spec.source = filtered;
            node.text.reasons.push(format!("skips {} in filtered rows", texts.join(", ")));
        }
    }
}

fn filter_of(plan: &StreamPlan, source: NodeId, spec: &SourceSpec) -> Option<RowFilter> {
    let schema = spec.source.planned().schema();
    let mut columns =
        Columns { origins: schema.fields().iter().map(Some).collect(), examined: HashSet::new(), parts_left: PARTS_MAX };
    for step in spec.chain.iter().flat_map(FusedChain::steps) {
        let Step::Project { exprs, .. } = step else { return None };
        for expr in exprs.iter().filter(|expr| expr.downcast_ref::<Column>().is_none()) {
            columns.examine(expr);
        }
        columns.origins = exprs.iter().map(|expr| columns.origin(expr)).collect();
    }

    if let Some(watermark) = &spec.watermark {
        columns.examine(&watermark.expr);
    }

    let delivered = columns.origins.clone();
    let mut readers = Vec::new();
    for node in plan.nodes.iter().filter(|node| node.inputs.iter().any(|input| input.from == source)) {
        let StreamOp::Chain { chain, .. } = &node.op else { return None };
        columns.origins.clone_from(&delivered);
        let predicate = columns.first_filter(chain)?;
        columns.examine(predicate);
        // Only whole conjuncts: a row that one of them rejects never fails in another, so no error holds such a row.
        let parts = Vec::from_iter(split_conjunction(predicate).into_iter().filter_map(|part| columns.condition(part)));
        readers.push((!parts.is_empty()).then_some(Condition::All(parts))?);
    }

    let texts = schema.fields().iter().filter(|field| field.data_type().is_string() && !columns.examined.contains(field.name()));
    let texts = Vec::from_iter(texts.map(|field| field.name().clone()));
    (!readers.is_empty() && !texts.is_empty()).then(|| RowFilter::new(Condition::Any(readers), texts))
}

struct Columns<'a> {
    /// For each column of the node, the connector's column that it is; `None` if it is computed.
    origins: Vec<Option<&'a FieldRef>>,
    /// The connector's columns that are looked at before a row is dropped.
    examined: HashSet<&'a String>,
    parts_left: usize,
}

impl<'a> Columns<'a> {
    fn origin(&self, expr: &Expr) -> Option<&'a FieldRef> {
        *self.origins.get(expr.downcast_ref::<Column>()?.index())?
    }

    /// Moves past the steps that only select columns, to the filter that follows them.
    fn first_filter<'c>(&mut self, chain: &'c FusedChain) -> Option<&'c Expr> {
        for step in chain.steps() {
            match step {
                Step::Filter { predicate, .. } => return Some(predicate),
                Step::Project { exprs, .. } if exprs.iter().all(|expr| expr.downcast_ref::<Column>().is_some()) => {
                    self.origins = exprs.iter().map(|expr| self.origin(expr)).collect();
                }
                Step::Project { .. } => break,
            }
        }

        None
    }

    fn examine(&mut self, expr: &Expr) {
        let fields = collect_columns(expr).into_iter().filter_map(|column| *self.origins.get(column.index())?);
        self.examined.extend(fields.map(|field| field.name()));
    }

    /// A condition that holds exactly where `expr` is true.
    fn condition(&mut self, expr: &Expr) -> Option<Condition> {
        self.parts_left = self.parts_left.checked_sub(1)?;
        if let Some(flag) = self.origin(expr) {
            return Some(Condition::Within(flag.name().clone(), 1..=1));
        }

        if let Some(among) = expr.downcast_ref::<InListExpr>().filter(|among| !among.negated()) {
            self.parts_left = self.parts_left.checked_sub(among.list().len())?;
            let parts = among.list().iter().map(|value| self.comparison(among.expr(), Operator::Eq, value));
            return parts.collect::<Option<_>>().map(Condition::Any);
        }

        let binary = expr.downcast_ref::<BinaryExpr>()?;
        let (left, right) = (binary.left(), binary.right());
        match *binary.op() {
            Operator::And => Some(Condition::All(vec![self.condition(left)?, self.condition(right)?])),
            Operator::Or => Some(Condition::Any(vec![self.condition(left)?, self.condition(right)?])),
            op => self.comparison(left, op, right).or_else(|| self.comparison(right, op.swap()?, left)),
        }
    }

    fn comparison(&self, column: &Expr, op: Operator, constant: &Expr) -> Option<Condition> {
        let constant = constant.downcast_ref::<Literal>()?.value();
        let field = match column.downcast_ref::<CastExpr>().filter(|cast| *cast.cast_type() == DataType::Int64) {
            Some(widened) => self.origin(widened.expr()).filter(|field| field.data_type().is_signed_integer())?,
            None => self.origin(column).filter(|field| *field.data_type() == constant.data_type())?,
        };
        let value: i64 = match *constant {
            ScalarValue::Int8(value) => value?.into(),
            ScalarValue::Int16(value) => value?.into(),
            ScalarValue::Int32(value) | ScalarValue::Date32(value) => value?.into(),
            ScalarValue::Int64(value) => value?,
            ScalarValue::Decimal128(value, ..) => value?.try_into().ok()?,
            _ if op == Operator::Eq => return Some(Condition::Equals(field.name().clone(), constant.try_as_str()??.to_owned())),
            _ => return None,
        };

        let within = |range| Condition::Within(field.name().clone(), range);
        let below = i64::MIN..=value.checked_sub(1)?;
        let above = value.checked_add(1)?..=i64::MAX;

        Some(match op {
            Operator::Eq => within(value..=value),
            Operator::NotEq => Condition::Any(vec![within(below), within(above)]),
            Operator::Lt => within(below),
            Operator::Gt => within(above),
            Operator::LtEq => within(i64::MIN..=value),
            Operator::GtEq => within(value..=i64::MAX),
            _ => return None,
        })
    }
}

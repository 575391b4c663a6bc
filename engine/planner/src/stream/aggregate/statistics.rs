//! The columns and constants of a call of a [`Statistic`].

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::DFSchema;
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::{Expr, ExprSchemable};

use crate::bind::statistics::{fraction, no_distinct};
use crate::error::Result;
use crate::expr::literal;
use crate::expr::operands::Operand;
use crate::operators::aggregate::AggregateCall;
use crate::operators::aggregate::statistic::Statistic;

pub(super) struct StatisticCall {
    statistic: Statistic,
    /// What the operator reads for each row.
    pub columns: Vec<Expr>,
    fraction: Option<f64>,
    is_descending: bool,
}

impl StatisticCall {
    /// `None` if `call` is of another function.
    pub(super) fn of(call: &AggregateFunction, schema: &DFSchema) -> Result<Option<Self>> {
        let name = call.func.name();
        let args = &call.params.args;
        let is_interval = |arg: &Expr| matches!(arg.get_type(schema), Ok(DataType::Interval(IntervalUnit::MonthDayNano)));
        let sum = (name == "sum" && args.iter().all(is_interval)).then_some(Statistic::IntervalSum);
        let Some(statistic) = sum.or(Statistic::from_name(name)) else { return Ok(None) };

        let is_descending = call.func.supports_within_group_clause() && call.params.order_by.first().is_some_and(|by| !by.asc);
        let mut this = Self { statistic, columns: args.clone(), fraction: None, is_descending };
        match statistic {
            Statistic::Pairs(_) => this.columns = (0..4).map(|at| Operand::PairTerm(at).call(args.clone())).collect(),
            Statistic::IntervalSum => this.columns = (0..3).map(|at| Operand::IntervalPart(at).call(args.clone())).collect(),
            Statistic::PercentileCont | Statistic::PercentileDisc => {
                this.fraction = Some(fraction(name, args.get(1).and_then(literal))?);
                this.columns.remove(1);
            }
            _ => {}
        }

        if call.params.distinct && this.columns.len() > 1 { Err(no_distinct(name)) } else { Ok(Some(this)) }
    }

    pub(super) fn complete(&self, call: AggregateCall) -> AggregateCall {
        call.with_statistic(self.statistic, self.fraction, self.is_descending)
    }
}

/// Whether `expr` is the argument of an approximate percentile, which has a limited number of values.
pub(super) fn is_rounded(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == Operand::Rounded.name())
}

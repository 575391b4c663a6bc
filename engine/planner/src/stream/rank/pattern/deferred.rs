//! Plans an aggregate whose arguments must not be computed for rows outside its variable.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, ident};

use super::predicate::operand_name;
use crate::bind::pattern::index_in;
use crate::bind::pattern::navigation::replace;
use crate::compile::{LogicalStep, compile};
use crate::diagnostics::external;
use crate::expr::unqualified;
use crate::operators::aggregate::AggregateCall;
use crate::operators::pattern::Function;
use crate::stream::sql_text::{Names, spell};

/// `call` is over `exprs`. Also returns the columns that the function reads; their indexes are still to be set.
pub(super) fn deferred(mut call: AggregateCall, exprs: &[Expr], input: &DFSchema, name: &str) -> Result<(Function, Vec<Expr>)> {
    let types = call.args.iter().map(|at| exprs[*at].get_type(input)).collect::<Result<Vec<_>>>()?;
    call.output = Arc::new(Field::new(name, call.return_type(&types).map_err(external)?, true));

    let mut read = Vec::new();
    let mut arguments = Vec::new();
    for at in Function::Aggregate(call.clone()).columns() {
        arguments.push(replace(&exprs[at], &mut |part| {
            Ok(matches!(part, Expr::Column(_)).then(|| ident(operand_name(index_in(&mut read, part)))))
        })?);
    }

    let with_position = |exprs: &[Expr], schema: &DFSchema| {
        let types = exprs.iter().map(|expr| expr.get_type(schema)).chain([Ok(DataType::Int64)]);
        let fields = types.enumerate().map(|(at, kind)| Ok(Field::new(operand_name(at), kind?, true)));
        unqualified(&Schema::new(fields.collect::<Result<Vec<_>>>()?))
    };

    let schema = with_position(&read, input)?;
    let output = with_position(&arguments, &schema)?;
    let shown = Vec::from_iter((0..=read.len()).map(operand_name));
    let text = Vec::from_iter(arguments.iter().map(|expr| spell(expr, Names { schema: &schema, shown: &shown }))).join(", ");
    arguments.push(ident(operand_name(read.len())));

    let arguments = Box::new(compile(&schema, &[LogicalStep::Project(arguments, output)])?);
    Ok((Function::Deferred { columns: Vec::new(), arguments, text, call }, read))
}

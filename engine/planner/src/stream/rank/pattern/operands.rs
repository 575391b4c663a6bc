//! Splits conditions and measures into columns of single rows, operands over the rows of a match, and filters over those.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{DFSchema, Result as DfResult};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, ExprSchemable, ident, lit, when};

use super::add_columns;
use super::deferred::deferred;
use super::predicate::{operand_name, predicate};
use crate::bind::pattern::navigation::{parts, replace};
use crate::bind::pattern::{all_variables, index_in};
use crate::compile::{LogicalStep, compile};
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic, Result};
use crate::expr::clock::needs_time;
use crate::expr::fallible::{can_fail, is_partial};
use crate::expr::{column_at, unqualified};
use crate::normalize::clauses::pattern::{Navigation, Shape, invalid};
use crate::operators::pattern::{Condition, Function, OPERANDS_MAX, Operand, Variable, Variables};
use crate::parse::types::data_type_name;
use crate::stream::aggregate::Calls;
use crate::stream::builder::Builder;
use crate::stream::properties::Stream;
use crate::stream::rank::Partitioned;
use crate::stream::sql_text::{Names, spell};
use crate::tree::Walk;

pub(super) struct Operands {
    pub variables: Vec<Variable>,
    /// What the conditions read.
    pub read: Vec<Operand>,
    /// The keys, then the values.
    pub measures: Vec<Operand>,
    /// For EXPLAIN.
    pub definitions: Vec<String>,
}

impl Operands {
    /// Also adds the columns that they need to `rows`.
    pub(super) fn new(
        builder: &mut Builder<'_>,
        rows: &mut Partitioned,
        shape: &Shape,
        conditions: &[Expr],
        values: &[Expr],
    ) -> Result<Self> {
        let mut read = Vec::new();
        let input = rows.stream.clone();
        let split = conditions.iter().enumerate().map(|(at, it)| Definition::new(it, at, shape, &input.schema, &mut read));
        let split = split.collect::<DfResult<Vec<_>>>().map_err(|e| builder.refuse(&e))?;
        if read.len() > OPERANDS_MAX {
            let what = format!("DEFINE compares more than {OPERANDS_MAX} values of different rows");
            return Err(invalid(what, "combine some of them in a view").at(builder.statement));
        }

        let written = read.iter().chain(values).map(|expr| Written::new(builder, &input, shape, &split, expr));
        let written = written.collect::<Result<Vec<_>>>()?;
        let exprs = written.iter().flat_map(|one| &one.exprs).chain(split.iter().flat_map(|one| &one.flag));
        let mut columns = add_columns(builder, rows, &Vec::from_iter(exprs.cloned()))?.into_iter();
        let mut operands = written.into_iter().map(|one| one.over(&rows.by.input, &mut columns)).collect::<Result<Vec<_>>>()?;

        let keys = rows.by.keys.iter().map(|key| Operand {
            variables: all_variables(shape),
            function: Function::Last { column: *key, offset: 0 },
            output: Arc::new(rows.by.input.field(*key).clone().with_name(&input.shown[*key])),
        });

        let measures = keys.chain(operands.split_off(read.len())).collect();
        let mut variables = Vec::new();
        let mut definitions = Vec::new();
        for (name, definition) in shape.variables.iter().zip(split) {
            let (condition, text) = definition.compile(&operands).map_err(|e| builder.refuse(&e))?.unzip();
            let texts = definition.flag.iter().map(|flag| spell(flag, input.names())).chain(text);
            definitions.extend(texts.map(|text| format!("{name} requires {text}")));
            variables.push(Variable { flag: definition.flag.and_then(|_| columns.next()), condition });
        }

        Ok(Self { variables, read: operands, measures, definitions })
    }
}

/// The two parts of a variable's condition.
struct Definition {
    /// Over the input's columns.
    flag: Option<Expr>,
    /// Over `operands`.
    rest: Option<Expr>,
    operands: Vec<usize>,
}

impl Definition {
    /// Adds the operands that it needs to `read`.
    fn new(condition: &Expr, variable: usize, shape: &Shape, schema: &DFSchema, read: &mut Vec<Expr>) -> DfResult<Self> {
        let kind = condition.get_type(schema)?;
        let name = &shape.variables[variable];
        if kind != DataType::Boolean {
            let what = format!("the definition of `{name}` must be BOOLEAN, not {}", data_type_name(&kind).to_uppercase());
            return Err(external(Diagnostic::new(Code::TypeMismatch, what).hint("compare it with a value")));
        }

        let has_marker = |expr: &Expr| expr.exists(|part| Ok(parts(part).is_some()));
        let mut flags = Vec::new();
        let mut rest = Vec::new();
        let mut operands = BTreeSet::new();
        for term in split_conjunction(condition).into_iter().filter(|term| **term != lit(true)) {
            let of_row = replace(term, &mut |part| match parts(part) {
                Some((Navigation::Last, value, [0, variables])) if variables >> variable & 1 == 1 => Ok(Some(value.clone())),
                Some((Navigation::RowTime, time, _)) => Ok(Some(time.clone())),
                _ => Ok(None),
            })?;

            // A flag is computed for all rows, also where the pattern or another term would rule the variable out.
            if !has_marker(&of_row)? && (!is_partial(&of_row, schema) || of_row.is_volatile()) {
                flags.push(of_row);
                continue;
            }

            rest.push(replace(term, &mut |part| {
                // A match is tested twice, so a function such as now() is computed once, with its row.
                if parts(part).is_none() && part.is_volatile_node() && has_marker(part)? {
                    let what = format!("the definition of `{name}` compares rows with a non-deterministic function");
                    return Err(external(invalid(what, "call the function in a view, or declare it IMMUTABLE")));
                }
                let at = part.is_volatile_node().then(|| index_in(read, part));
                operands.extend(at);
                Ok(at.map(|at| ident(operand_name(at))))
            })?);
        }

        Ok(Self { flag: conjunction(flags), rest: conjunction(rest), operands: operands.into_iter().collect() })
    }

    /// The condition, and its text.
    fn compile(&self, all: &[Operand]) -> DfResult<Option<(Condition, String)>> {
        let Some(rest) = &self.rest else { return Ok(None) };
        let named = Condition::schema(all, &self.operands);
        let last = self.operands.len();
        let fields = named.fields().iter().zip(self.operands.iter().copied().chain([all.len()]));
        let schema = Schema::new(Vec::from_iter(fields.map(|(field, at)| field.as_ref().clone().with_name(operand_name(at)))));
        let number = unqualified(&schema.project(&[last])?)?;

        let schema = unqualified(&schema)?;
        let steps = [LogicalStep::Filter(rest.clone()), LogicalStep::Project(vec![column_at(&schema, last)], number)];
        let shown: Vec<String> = named.fields().iter().map(|field| field.name().clone()).collect();
        let text = spell(rest, Names { schema: &schema, shown: &shown });
        let predicate = predicate(rest, all);
        let text = if predicate.is_some() { text } else { format!("{text}, tested in batches") };
        Ok(Some((Condition { operands: self.operands.clone(), filter: compile(&schema, &steps)?, predicate }, text)))
    }
}

/// An operand before its arguments are columns.
struct Written {
    variables: Variables,
    /// Its columns are indexes into `exprs`.
    function: Function,
    exprs: Vec<Expr>,
    text: String,
}

impl Written {
    fn new(builder: &Builder<'_>, input: &Stream, shape: &Shape, definitions: &[Definition], expr: &Expr) -> Result<Self> {
        let all = all_variables(shape);
        let (navigation, value, offset, variables) = match parts(expr) {
            Some((Navigation::Of, call, [variables, _])) => (Navigation::Of, call, 0, variables),
            Some((Navigation::RowTime, time, _)) => (Navigation::Last, time, 0, all),
            Some((navigation, value, [offset, variables])) => (navigation, value, offset, variables),
            None => (Navigation::Last, expr, 0, all),
        };

        let variable = (variables != all).then(|| variables.trailing_zeros() as usize);
        let prefix = variable.map(|at| format!("{}.", shape.variables[at])).unwrap_or_default();
        let shown: Vec<String> = input.shown.iter().map(|name| format!("{prefix}{name}")).collect();
        let text = spell(value, Names { schema: &input.schema, shown: &shown });
        if navigation == Navigation::Of {
            let Calls { mut exprs, mut calls, .. } = Calls::collect(builder, input, std::slice::from_ref(value))?;
            if exprs.iter().any(|expr| is_partial(expr, &input.schema))
                && !exprs.iter().any(|it| it.is_volatile() || needs_time(it))
            {
                let (function, exprs) =
                    deferred(calls.remove(0), &exprs, &input.schema, &text).map_err(|e| builder.refuse(&e))?;
                return Ok(Self { variables, function, exprs, text });
            }

            if let Some(flag) = variable.and_then(|at| definitions[at].flag.as_ref()).filter(|flag| !flag.is_volatile()) {
                for expr in exprs.iter_mut().filter(|expr| can_fail(expr, &input.schema)) {
                    *expr = when(flag.clone(), expr.clone()).end().map_err(|e| builder.refuse(&e))?;
                }
            }

            let text = if exprs.is_empty() { format!("count({prefix}*)") } else { text };
            return Ok(Self { variables, function: Function::Aggregate(calls.remove(0)), exprs, text });
        }

        let (function, text) = match (navigation, offset) {
            (Navigation::First, 0) => (Function::First { column: 0, offset }, format!("FIRST({text})")),
            (Navigation::First, _) => (Function::First { column: 0, offset }, format!("FIRST({text}, {offset})")),
            (_, 0) => (Function::Last { column: 0, offset }, text),
            _ => (Function::Last { column: 0, offset }, format!("LAST({text}, {offset})")),
        };
        Ok(Self { variables, function, exprs: vec![value.clone()], text })
    }

    /// Takes a column of `input` for each of its expressions.
    fn over(mut self, input: &Schema, columns: &mut impl Iterator<Item = usize>) -> Result<Operand> {
        let columns: Vec<usize> = columns.take(self.exprs.len()).collect();
        let kind = |at: &usize| input.field(*at).data_type().clone();
        let output = match &mut self.function {
            Function::First { column, .. } | Function::Last { column, .. } => {
                *column = columns[0];
                Arc::new(input.field(*column).clone().with_name(self.text).with_nullable(true))
            }
            Function::Aggregate(call) => {
                let order = call.order_by.iter_mut().map(|(at, _)| at);
                for at in call.args.iter_mut().chain(&mut call.filter).chain(order) {
                    *at = columns[*at];
                }
                call.output =
                    Arc::new(Field::new(self.text, call.return_type(&Vec::from_iter(call.args.iter().map(kind)))?, true));
                call.output.clone()
            }
            Function::Deferred { columns: own, call, .. } => {
                own.clone_from(&columns);
                call.output.clone()
            }
        };
        Ok(Operand { variables: self.variables, function: self.function, output })
    }
}

//! Checks a `MATCH_RECOGNIZE` clause, and hides what is special about it from the later rewrites: it moves into a subquery that
//! lists its columns, and references to the rows of a match become calls of [markers](Navigation).

use std::ops::ControlFlow;

use sqlparser::ast::{
    AccessExpr, AfterMatchSkip, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, MatchRecognizePattern,
    MatchRecognizeSymbol, ObjectName, RepetitionQuantifier, RowsPerMatch, SelectItem, SetExpr, Spanned, SymbolDefinition,
    TableFactor, Value, VisitMut, VisitorMut,
};
use sqlparser::tokenizer::Span;

use super::group_window::{call, plain_call};
use crate::error::{Code, Diagnostic, Result};
use crate::operators::pattern::{Automaton, Pattern, Skip, VARIABLES_MAX};
use crate::parse::marker::marker;
use crate::parse::pattern::{INPUT, WITHIN};
use crate::parse::statement::query::select_all;
use crate::parse::tokens::span_of;
use crate::parse::{interval, names, walk};

/// The greatest offset of `FIRST`, `LAST` and `PREV`.
const OFFSET_MAX: u64 = 10_000;

/// A function that stands for rows of a match. Its first argument is a value, and the others are numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Navigation {
    /// `A.x` is `(x, the set of A)`. Once bound, it is only around aggregates.
    Of,
    /// `(value, offset)`; once bound, `(value, offset, set of variables)`.
    First,
    Last,
    /// `(value, offset)`.
    Previous,
    /// `(the first column of ORDER BY)`.
    RowTime,
}

impl Navigation {
    pub(crate) const ALL: [Self; 5] = [Self::Of, Self::First, Self::Last, Self::Previous, Self::RowTime];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Of => marker!("variable"),
            Self::First => marker!("first"),
            Self::Last => marker!("last"),
            Self::Previous => marker!("prev"),
            Self::RowTime => marker!("match_rowtime"),
        }
    }

    fn around(self, value: Expr, number: u64, span: Span) -> Expr {
        call(self.name(), span, vec![value, Expr::value(Value::Number(number.to_string(), false))])
    }
}

pub(crate) fn invalid(what: impl Into<String>, hint: impl Into<String>) -> Diagnostic {
    Diagnostic::new(Code::InvalidPattern, what).hint(hint)
}

/// The parts of a clause that aren't expressions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Shape {
    /// In the order in which the pattern names them.
    pub variables: Vec<String>,
    pub pattern: Pattern,
    /// The pattern as written.
    pub text: String,
    pub skip: Skip,
    pub has_default_skip: bool,
    pub within_us: Option<i64>,
}

impl Shape {
    pub(crate) fn new(
        written: &MatchRecognizePattern,
        skip: Option<&AfterMatchSkip>,
        symbols: &[SymbolDefinition],
    ) -> Result<Self> {
        let mut variables = Vec::new();
        let pattern = convert(written, &mut variables)?;
        let mut shape = Self {
            variables,
            pattern,
            text: written.to_string(),
            skip: Skip::PastLastRow,
            has_default_skip: skip.is_none(),
            within_us: None,
        };

        shape.skip = match skip {
            None | Some(AfterMatchSkip::PastLastRow) => Skip::PastLastRow,
            Some(AfterMatchSkip::ToNextRow) => Skip::ToNextRow,
            Some(AfterMatchSkip::ToFirst(name)) => Skip::ToFirst(shape.required(name)?),
            Some(AfterMatchSkip::ToLast(name)) => Skip::ToLast(shape.required(name)?),
        };

        let mut is_defined = vec![false; shape.variables.len()];
        for SymbolDefinition { symbol, definition } in symbols {
            let refuse = |what: String, hint| Err(invalid(what, hint).at(span_of(symbol.span)));
            if symbol.value == WITHIN {
                let Some(length) = interval::constant(definition).ok().filter(|it| it.months == 0 && it.micros > 0) else {
                    return refuse("WITHIN needs a positive interval without months".into(), "write WITHIN INTERVAL '30' DAY");
                };
                shape.within_us = Some(length.micros);
            } else if std::mem::replace(&mut is_defined[shape.required(symbol)?], true) {
                return refuse(format!("variable `{}` is defined twice", symbol.value), "combine its conditions with AND");
            }
        }

        Ok(shape)
    }

    pub(crate) fn variable(&self, name: &Ident) -> Option<usize> {
        names::position(name, self.variables.iter().map(String::as_str))
    }

    fn required(&self, name: &Ident) -> Result<usize> {
        self.variable(name).ok_or_else(|| {
            invalid(format!("the pattern has no variable `{}`", name.value), format!("available: {}", self.variables.join(", ")))
                .at(span_of(name.span))
        })
    }
}

fn convert(pattern: &MatchRecognizePattern, variables: &mut Vec<String>) -> Result<Pattern> {
    use {MatchRecognizePattern as P, RepetitionQuantifier as Q};

    let mut all = |parts: &[P]| parts.iter().map(|part| convert(part, variables)).collect::<Result<Vec<_>>>();
    match pattern {
        P::Concat(parts) => all(parts).map(Pattern::Sequence),
        P::Alternation(parts) => all(parts).map(Pattern::Alternatives),
        P::Group(inner) => convert(inner, variables),
        P::Symbol(MatchRecognizeSymbol::Named(name)) => {
            let at = names::position(name, variables.iter().map(String::as_str)).unwrap_or(variables.len());
            if at == VARIABLES_MAX {
                return Err(invalid(format!("the pattern has more than {VARIABLES_MAX} variables"), "use one several times"));
            }
            if let Some(other) = variables.get(at).filter(|other| **other != name.value) {
                let what = format!("`{other}` and `{}` are one variable in standard SQL, but two in Flink", name.value);
                return Err(invalid(what, "spell them alike, or rename one").at(span_of(name.span)));
            }
            variables.extend((at == variables.len()).then(|| name.value.clone()));
            Ok(Pattern::Variable(at))
        }
        P::Repetition(inner, outer) => {
            let (body, quantifier, is_greedy) = match (inner.as_ref(), outer) {
                (P::Repetition(body, quantifier), Q::AtMostOne) => (body, quantifier, false),
                _ => (inner, outer, true),
            };
            if matches!(**body, P::Repetition(..)) {
                return Err(invalid(format!("`{pattern}` has several quantifiers"), "use parentheses, as in (A{2})+"));
            }

            let (min, max) = match *quantifier {
                Q::ZeroOrMore => (0, None),
                Q::OneOrMore => (1, None),
                Q::AtMostOne => (0, Some(1)),
                Q::Exactly(count) => (count, Some(count)),
                Q::AtLeast(min) => (min, None),
                Q::AtMost(max) => (0, Some(max)),
                Q::Range(min, max) => (min, Some(max)),
            };
            Ok(Pattern::Repeat { body: Box::new(convert(body, variables)?), min, max, is_greedy })
        }
        P::Symbol(_) => {
            Err(invalid("the anchors ^ and $ are not supported", "PREV(ts) IS NULL is true for a partition's first row"))
        }
        P::Exclude(_) => Err(Diagnostic::internal("an exclusion was parsed")),
        P::Permute(_) => Err(invalid("PERMUTE is not supported", "list the orders, as in (A B | B A)")),
    }
}

/// Rewrites `factor` if it is such a clause.
pub(crate) fn rewrite(factor: &mut TableFactor, is_batch: bool) -> Result<()> {
    let TableFactor::MatchRecognize {
        table,
        partition_by,
        order_by,
        measures,
        rows_per_match,
        after_match_skip,
        pattern,
        symbols,
        alias,
    } = factor
    else {
        return Ok(());
    };

    if is_batch {
        return Err(Diagnostic::new(Code::Unsupported, "MATCH_RECOGNIZE is only supported in jobs").hint("use `tiderace run`"));
    }

    if matches!(rows_per_match, Some(RowsPerMatch::AllRows(_))) {
        return Err(invalid(
            "ALL ROWS PER MATCH is not supported",
            "collect the rows with array_agg in MEASURES, and UNNEST them",
        ));
    }

    let Some(time) = order_by.first().map(|key| &key.expr) else {
        return Err(invalid("MATCH_RECOGNIZE needs ORDER BY", "order by the watermark column, or by a PROCTIME() column"));
    };

    let at_pattern = |error: Diagnostic| {
        let span = error.span.or_else(|| span_of(span_of_pattern(pattern)));
        error.at(span)
    };
    let shape = Shape::new(pattern, after_match_skip.as_ref(), symbols).map_err(at_pattern)?;
    Automaton::new(&shape.pattern, shape.skip).map_err(at_pattern)?;

    for expr in measures.iter_mut().map(|it| &mut it.expr).chain(symbols.iter_mut().map(|it| &mut it.definition)) {
        let flow =
            walk::expressions_mut(expr, |it| mark(it, &shape, time).map_or_else(ControlFlow::Break, ControlFlow::Continue));
        flow.break_value().map_or(Ok(()), Err)?;
    }

    if let TableFactor::Table { name, args: Some(args), alias, .. } = table.as_ref()
        && names::last(name) == INPUT
        && let [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Subquery(query)))] = &args.args[..]
    {
        **table = TableFactor::Derived { lateral: false, subquery: query.clone(), alias: alias.clone(), sample: None };
    }

    let projection = columns(partition_by, measures.iter().map(|measure| &measure.alias))?;
    let alias = alias.take();
    let mut subquery = select_all(ObjectName::from(vec![Ident::new(INPUT)])).query;
    if let SetExpr::Select(select) = subquery.body.as_mut() {
        select.projection = projection;
        std::mem::swap(&mut select.from[0].relation, factor);
    }
    *factor = TableFactor::Derived { lateral: false, subquery, alias, sample: None };
    Ok(())
}

fn span_of_pattern(pattern: &MatchRecognizePattern) -> Span {
    use MatchRecognizePattern as P;
    match pattern {
        P::Symbol(MatchRecognizeSymbol::Named(name)) => name.span,
        P::Concat(parts) | P::Alternation(parts) => Span::union_iter(parts.iter().map(span_of_pattern)),
        P::Group(inner) | P::Repetition(inner, _) => span_of_pattern(inner),
        P::Symbol(_) | P::Exclude(_) | P::Permute(_) => Span::empty(),
    }
}

/// The name of a column, or of a field.
fn column_name(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(path) => path.last(),
        _ => None,
    }
}

pub(crate) fn not_a_column() -> Diagnostic {
    invalid("MATCH_RECOGNIZE can only be partitioned by columns", "compute the key in a view or subquery")
}

fn columns<'c>(keys: &'c [Expr], measures: impl Iterator<Item = &'c Ident>) -> Result<Vec<SelectItem>> {
    let named = keys.iter().map(|key| column_name(key).ok_or_else(|| not_a_column().at(span_of(key.span()))));
    let mut items = Vec::new();
    let mut seen = std::collections::HashSet::new();
    for name in named.chain(measures.map(Ok)) {
        let name = name?;
        if !seen.insert(&name.value) {
            let hint = "the result has the columns of PARTITION BY, then the measures; rename or remove one";
            return Err(invalid(format!("the result has two columns named `{}`", name.value), hint).at(span_of(name.span)));
        }

        items.push(if items.len() < keys.len() {
            SelectItem::UnnamedExpr(Expr::Identifier(name.clone()))
        } else {
            SelectItem::ExprWithAlias {
                expr: Expr::Identifier(Ident { quote_style: Some('"'), ..name.clone() }),
                alias: name.clone(),
            }
        });
    }

    if items.is_empty() {
        return Err(invalid("the result of MATCH_RECOGNIZE has no columns", "add MEASURES"));
    }

    Ok(items)
}

/// Replaces one reference to the rows of a match.
fn mark(expr: &mut Expr, shape: &Shape, time: &Expr) -> Result<()> {
    let of = |name: &Ident, value: Expr| Some(Navigation::Of.around(value, 1 << shape.variable(name)?, name.span));
    let marked = match expr {
        Expr::CompoundIdentifier(path) => match &path[..] {
            [variable, column] => of(variable, Expr::Identifier(column.clone())),
            [variable, rest @ ..] => of(variable, Expr::CompoundIdentifier(rest.to_vec())),
            [] => None,
        },
        Expr::CompoundFieldAccess { root, access_chain } => {
            if let (Expr::Identifier(variable), [AccessExpr::Dot(column), ..]) = (root.as_ref(), &access_chain[..])
                && let Some(value) = of(variable, column.clone())
            {
                **root = value;
                access_chain.remove(0);
            }
            None
        }
        Expr::Subquery(_) | Expr::InSubquery { .. } | Expr::Exists { .. } | Expr::Function(Function { over: Some(_), .. }) => {
            let what = "MEASURES and DEFINE cannot have subqueries or window functions";
            return Err(invalid(what, "compute the value in a view").at(span_of(expr.span())));
        }
        Expr::Function(Function { name, args: FunctionArguments::List(list), null_treatment, within_group, .. }) => {
            if let [FunctionArg::Unnamed(argument)] = &mut list.args[..]
                && let FunctionArgExpr::QualifiedWildcard(variable) = argument
                && names::last(name).eq_ignore_ascii_case("count")
                && let Some(rows) = names::last_ident(variable).and_then(|name| of(name, Expr::value(Value::Boolean(true))))
            {
                *argument = FunctionArgExpr::Expr(rows);
            }

            let is_plain = list.clauses.is_empty()
                && list.duplicate_treatment.is_none()
                && null_treatment.is_none()
                && within_group.is_empty();
            match plain_call(expr).filter(|_| is_plain) {
                Some((name, args)) => marked_call(name, &args, time).map_err(|error| error.at(span_of(name.span)))?,
                None => None,
            }
        }
        _ => None,
    };

    if let Some(marked) = marked {
        *expr = marked;
    }

    Ok(())
}

fn marked_call(name: &Ident, args: &[&Expr], time: &Expr) -> Result<Option<Expr>> {
    let upper = name.value.to_ascii_uppercase();
    let (navigation, default) = match upper.as_str() {
        "FIRST" => (Navigation::First, 0),
        "LAST" => (Navigation::Last, 0),
        "PREV" => (Navigation::Previous, 1),
        "MATCH_PROCTIME" => return Ok(Some(call("proctime", name.span, args.iter().copied().cloned().collect()))),
        "MATCH_ROWTIME" if args.len() <= 1 => {
            return Ok(Some(call(Navigation::RowTime.name(), name.span, vec![args.first().copied().unwrap_or(time).clone()])));
        }
        "NEXT" => return Err(invalid("NEXT is not supported", "add a variable for the next row to the pattern")),
        "CLASSIFIER" => return Err(invalid("CLASSIFIER is not supported", "count(A.*) tells whether a match has rows of A")),
        "MATCH_NUMBER" => return Err(invalid("MATCH_NUMBER is not supported", "number the matches with ROW_NUMBER() OVER (…)")),
        _ => return Ok(None),
    };

    let offset = match args {
        [_] => Some(default),
        [_, offset] => offset.to_string().parse().ok().filter(|offset| *offset <= OFFSET_MAX),
        _ => None,
    };

    let what = || format!("{upper} takes a value, and optionally a constant offset from 0 to {OFFSET_MAX}");
    let offset = offset.ok_or_else(|| invalid(what(), format!("write {upper}(A.price, 1)")))?;
    Ok(Some(navigation.around(args[0].clone(), offset, name.span)))
}

/// Gives clauses without `AFTER MATCH` Flink's default, which is not the standard's.
pub(crate) fn skip_as_in_flink(syntax: &mut impl VisitMut) {
    struct NextRow;
    impl VisitorMut for NextRow {
        type Break = ();

        fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
            if let TableFactor::MatchRecognize { after_match_skip, .. } = factor {
                after_match_skip.get_or_insert(AfterMatchSkip::ToNextRow);
            }
            ControlFlow::Continue(())
        }
    }

    let _ = walk::tree_mut(syntax, &mut NextRow);
}

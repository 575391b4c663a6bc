//! Parses every syntax of window table functions in FROM into one typed value.

use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Join, JoinConstraint, JoinOperator, ObjectName,
    ObjectNamePart, Query, SetExpr, TableAlias, TableFactor, TableWithJoins,
};

use super::interval::{self, Interval};
use super::statement::query;
use super::tokens::span_of_node;
use crate::error::{Code, Diagnostic, Result, Span};

/// Which windows a row falls into.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WindowKind {
    /// Consecutive, non-overlapping windows.
    Tumble {
        /// The window length.
        size: Interval,
    },
    /// Overlapping. When `size` is not a multiple of `slide`, a row falls into either ⌊size/slide⌋ or one more of them, depending
    /// on its time.
    Hop {
        /// The distance between window starts; at most `size`.
        slide: Interval,
        /// The window length.
        size: Interval,
    },
    /// Growing by `step` up to `size`, then starting over.
    Cumulate {
        /// The length increment; `size` is a multiple of it.
        step: Interval,
        /// The maximum window length.
        size: Interval,
    },
    /// Windows that stay open while a key's rows keep arriving.
    Session {
        /// The period of inactivity that ends a session.
        gap: Interval,
    },
}

/// A call of TUMBLE, HOP, CUMULATE or SESSION in a FROM clause. Lengths are positive and have no months.
#[derive(Clone, Debug)]
pub struct WindowCall {
    /// The window type and lengths.
    pub kind: WindowKind,
    /// The offset added to every window's start and end; may be negative. Zero when left out.
    pub offset: Interval,
    /// The input: a name, or a subquery.
    pub input: TableFactor,
    /// The time column; `None`: the input's only time attribute (Arroyo's short form).
    pub time_column: Option<Ident>,
    /// SESSION's `PARTITION BY`.
    pub partition_keys: Vec<Expr>,
    /// The alias after the call.
    pub alias: Option<TableAlias>,
    /// The call.
    pub span: Option<Span>,
}

/// The columns that a window table function appends to its input's, in this order.
pub const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

/// The only partition key of a call that was `GROUP BY SESSION(…)`: it stands for the other group keys.
pub(crate) const KEYS_OF_GROUP_BY: &str = super::marker::marker!("group_by");

/// The name of a window function, in capitals, if it is one.
fn window_name(name: &ObjectName) -> Option<&'static str> {
    let [ObjectNamePart::Identifier(ident)] = name.0.as_slice() else { return None };
    ["TUMBLE", "HOP", "CUMULATE", "SESSION"]
        .into_iter()
        .find(|window| ident.quote_style.is_none() && ident.value.eq_ignore_ascii_case(window))
}

/// Parses `relation` as a window call and validates its arguments. `None` if it isn't one.
pub fn as_window_call(relation: &TableFactor) -> Option<Result<WindowCall>> {
    let (name, args, alias) = match relation {
        TableFactor::Table { name, args: Some(args), alias, .. } => (name, args.args.as_slice(), alias),
        TableFactor::Function { name, args, alias, .. } => (name, args.as_slice(), alias),
        TableFactor::TableFunction {
            expr: Expr::Function(Function { name, args: FunctionArguments::List(list), .. }),
            alias,
        } => (name, list.args.as_slice(), alias),
        _ => return None,
    };

    let window = window_name(name)?;
    let span = span_of_node(name).map(|span| args.iter().filter_map(span_of_node).fold(span, Span::to));
    Some(Arguments::of(window, args, span).and_then(|args| args.call(alias.clone())))
}

/// The arguments of `relation`, if it is a window call.
pub(crate) fn arguments_mut(relation: &mut TableFactor) -> Option<&mut Vec<FunctionArg>> {
    let (name, args) = match relation {
        TableFactor::Table { name, args: Some(args), .. } => (name, &mut args.args),
        TableFactor::Function { name, args, .. } => (name, args),
        TableFactor::TableFunction {
            expr: Expr::Function(Function { name, args: FunctionArguments::List(list), .. }), ..
        } => (name, &mut list.args),
        _ => return None,
    };
    window_name(name).map(|_| args)
}

/// The table or query that a window call reads.
pub(crate) fn input_mut(relation: &mut TableFactor) -> Option<&mut Expr> {
    arguments_mut(relation)?.iter_mut().find_map(|arg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        FunctionArg::Named { name, arg: FunctionArgExpr::Expr(expr), .. } if name.value.eq_ignore_ascii_case("data") => {
            Some(expr)
        }
        _ => None,
    })
}

/// A call's arguments, by name.
struct Arguments<'a> {
    window: &'static str,
    data: Option<&'a Expr>,
    time: Option<&'a Expr>,
    keys: Option<&'a Expr>,
    /// SIZE or GAP.
    size: Option<&'a Expr>,
    /// SLIDE or STEP.
    step: Option<&'a Expr>,
    offset: Option<&'a Expr>,
    span: Option<Span>,
}

fn signature(window: &str) -> &'static str {
    match window {
        "TUMBLE" => "TUMBLE(TABLE t, DESCRIPTOR(time), size [, offset])",
        "HOP" => "HOP(TABLE t, DESCRIPTOR(time), slide, size [, offset])",
        "CUMULATE" => "CUMULATE(TABLE t, DESCRIPTOR(time), step, size [, offset])",
        _ => "SESSION(TABLE t [PARTITION BY key], DESCRIPTOR(time), gap)",
    }
}

impl<'a> Arguments<'a> {
    fn of(window: &'static str, args: &'a [FunctionArg], span: Option<Span>) -> Result<Self> {
        let wrong = |why: String| {
            Diagnostic::new(Code::InvalidWindow, format!("{window}: {why}")).at(span).hint(format!("write {}", signature(window)))
        };
        let mut found = Self { window, data: None, time: None, keys: None, size: None, step: None, offset: None, span };

        let order: &[&str] = match window {
            "TUMBLE" => &["DATA", "TIMECOL", "SIZE", "OFFSET"],
            "SESSION" => &["DATA", "TIMECOL", "GAP"],
            "HOP" => &["DATA", "TIMECOL", "SLIDE", "SIZE", "OFFSET"],
            _ => &["DATA", "TIMECOL", "STEP", "SIZE", "OFFSET"],
        };

        let mut position = 0;
        for arg in args {
            let (name, value) = match arg {
                FunctionArg::Named { name, arg, .. } => (name.value.to_ascii_uppercase(), arg),
                FunctionArg::ExprNamed { name, arg, .. } => (name.to_string().to_ascii_uppercase(), arg),
                FunctionArg::Unnamed(arg) => {
                    let name = order.get(position).ok_or_else(|| wrong("has too many arguments".to_owned()))?;
                    position += 1;
                    ((*name).to_owned(), arg)
                }
            };

            let FunctionArgExpr::Expr(value) = value else { return Err(wrong("does not accept *".to_owned())) };
            let slot = match name.as_str() {
                "DATA" => &mut found.data,
                "TIMECOL" => &mut found.time,
                "PARTITION_KEYS" if window == "SESSION" => &mut found.keys,
                "SIZE" if window != "SESSION" => &mut found.size,
                "GAP" if window == "SESSION" => &mut found.size,
                "SLIDE" if window == "HOP" => &mut found.step,
                "STEP" if window == "CUMULATE" => &mut found.step,
                "OFFSET" if window != "SESSION" => &mut found.offset,
                "PARTITION_KEYS" => {
                    return Err(wrong("does not support PARTITION BY; put the keys in GROUP BY instead".to_owned()));
                }
                _ => return Err(wrong(format!("has no argument named {name}"))),
            };

            if slot.replace(value).is_some() {
                return Err(wrong(format!("has more than one argument {name}")));
            }
        }

        Ok(found)
    }

    fn call(&self, alias: Option<TableAlias>) -> Result<WindowCall> {
        let missing = |what: &str| {
            Diagnostic::new(Code::InvalidWindow, format!("{} is missing its {what}", self.window))
                .at(self.span)
                .hint(format!("write {}", signature(self.window)))
        };

        let input = input(self.data.ok_or_else(|| missing("input table"))?)?;
        let time_column = self.time.map(time_column).transpose()?.flatten();
        let size = self.length(self.size.ok_or_else(|| missing(if self.window == "SESSION" { "gap" } else { "size" }))?)?;
        let kind = match self.window {
            "TUMBLE" => WindowKind::Tumble { size },
            "SESSION" => WindowKind::Session { gap: size },
            "HOP" => {
                let slide = self.length(self.step.ok_or_else(|| missing("slide"))?)?;
                if slide.micros > size.micros {
                    return Err(Diagnostic::new(Code::InvalidWindow, format!("HOP's slide of {slide} exceeds its size of {size}, so some rows would be in no window"))
                        .at(self.span)
                        .hint("the slide comes before the size: HOP(TABLE t, DESCRIPTOR(time), slide, size); or name them: SLIDE => …, SIZE => …"));
                }
                WindowKind::Hop { slide, size }
            }
            _ => {
                let step = self.length(self.step.ok_or_else(|| missing("step"))?)?;
                if step.micros > size.micros || size.micros % step.micros != 0 {
                    return Err(Diagnostic::new(
                        Code::InvalidWindow,
                        format!("CUMULATE's size of {size} is not a multiple of its step of {step}"),
                    )
                    .at(self.span)
                    .hint("the step comes before the size: CUMULATE(TABLE t, DESCRIPTOR(time), step, size)"));
                }
                WindowKind::Cumulate { step, size }
            }
        };

        let offset = match self.offset {
            None => Interval::default(),
            Some(expr) => self.constant(expr)?,
        };

        let partition_keys = match self.keys {
            None => Vec::new(),
            Some(Expr::Tuple(keys)) => keys.clone(),
            Some(Expr::Nested(key)) => vec![key.as_ref().clone()],
            Some(key) => vec![key.clone()],
        };
        Ok(WindowCall { kind, offset, input, time_column, partition_keys, alias, span: self.span })
    }

    fn constant(&self, expr: &Expr) -> Result<Interval> {
        let span = span_of_node(expr).or(self.span);
        let length = interval::constant(expr).map_err(|error| {
            Diagnostic { code: Code::InvalidWindow, message: format!("{}: {}", self.window, error.message), ..error }.at(span)
        })?;
        if length.months != 0 {
            return Err(Diagnostic::new(
                Code::InvalidWindow,
                format!("{}: window lengths in months are not supported", self.window),
            )
            .at(span)
            .hint("use days or a smaller unit"));
        }

        Ok(length)
    }

    fn length(&self, expr: &Expr) -> Result<Interval> {
        let length = self.constant(expr)?;
        if !length.is_positive() {
            return Err(Diagnostic::new(Code::InvalidWindow, format!("{}: {length} must be positive", self.window))
                .at(span_of_node(expr).or(self.span)));
        }
        Ok(length)
    }
}

/// The table argument: a name or a subquery.
fn input(expr: &Expr) -> Result<TableFactor> {
    match expr {
        Expr::Identifier(ident) => Ok(query::table(ObjectName::from(vec![ident.clone()]))),
        Expr::CompoundIdentifier(idents) => Ok(query::table(ObjectName::from(idents.clone()))),
        Expr::Subquery(query) => Ok(match as_joined_input(query) {
            Some(join) => nested(join.clone()),
            None => TableFactor::Derived { lateral: false, subquery: query.clone(), alias: None, sample: None },
        }),
        Expr::Nested(inner) => input(inner),
        _ => Err(Diagnostic::new(Code::InvalidWindow, format!("`{expr}` is not a table"))
            .at(span_of_node(expr))
            .hint("pass TABLE name, or a query in parentheses")),
    }
}

/// Wraps a join as a window's input, preserving its table names. An argument can only hold a query, so the join becomes one with
/// an empty select list.
pub(crate) fn joined_input(from: Vec<TableWithJoins>) -> TableFactor {
    let joined = from.into_iter().reduce(|mut left, right| {
        let relation = if right.joins.is_empty() { right.relation } else { nested(right) };
        left.joins.push(Join { relation, global: false, join_operator: JoinOperator::CrossJoin(JoinConstraint::None) });
        left
    });

    let mut subquery = query::select_all(ObjectName::from(vec![Ident::new("")])).query;
    if let SetExpr::Select(select) = subquery.body.as_mut() {
        select.projection.clear();
        select.from = joined.into_iter().collect();
    }

    TableFactor::Derived { lateral: false, subquery, alias: None, sample: None }
}

fn as_joined_input(query: &Query) -> Option<&TableWithJoins> {
    query.body.as_select().filter(|select| select.projection.is_empty())?.from.first()
}

fn nested(join: TableWithJoins) -> TableFactor {
    TableFactor::NestedJoin { table_with_joins: Box::new(join), alias: None }
}

/// The time column: `DESCRIPTOR(ts)` or `ts`. `DESCRIPTOR()` leaves it unspecified.
fn time_column(expr: &Expr) -> Result<Option<Ident>> {
    let wrong = || {
        Diagnostic::new(Code::InvalidWindow, format!("`{expr}` is not a time column"))
            .at(span_of_node(expr))
            .hint("write DESCRIPTOR(column)")
    };

    match expr {
        Expr::Identifier(ident) => Ok(Some(ident.clone())),
        Expr::CompoundIdentifier(idents) => idents.last().cloned().map(Some).ok_or_else(wrong),
        Expr::Function(Function { name, args: FunctionArguments::List(list), .. })
            if name.to_string().eq_ignore_ascii_case("DESCRIPTOR") =>
        {
            match list.args.as_slice() {
                [] => Ok(None),
                [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Identifier(ident)))] => Ok(Some(ident.clone())),
                [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::CompoundIdentifier(idents)))] => {
                    idents.last().cloned().map(Some).ok_or_else(wrong)
                }
                _ => Err(wrong()),
            }
        }
        _ => Err(wrong()),
    }
}

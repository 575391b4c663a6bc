//! Canonical text for expressions, values and types. Two columns with equal terms have equal values, whatever they are called and
//! in however many steps they are computed.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use arrow::util::display::array_value_to_string;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::ScalarFunctionExpr;
use datafusion::physical_expr::expressions::{
    self as df, BinaryExpr, CaseExpr, CastExpr, InListExpr, IsNotNullExpr, IsNullExpr, LikeExpr, Literal, NotExpr, TryCastExpr,
};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_plan::PhysicalExpr;
use tiderace_base::types::time_digits;

use crate::bind::large::stepwise::steps_of;
use crate::compile::concat_limit::ConcatLimit;
use crate::compile::scaled_column::ScaledColumn;
use crate::compile::true_if_error::TrueIfError;
use crate::functions::{CheckedCall, stored_parameters, with_rounded_json};
use crate::optimize::checked_expressions::compiled_body;
use crate::stream::io::declared_length;
use crate::stream::phrase::digest;
use crate::user_functions::call::{Implementation, UserCall};
use crate::workarounds::checked_negative::CheckedNegative;
use crate::workarounds::decimal_range::DecimalRange;
use crate::workarounds::repeated_arguments::LazyCoalesce;

/// A longer term is replaced by its digest. Otherwise terms would grow exponentially with the depth of a query.
const TERM_BYTES_MAX: usize = 240;
/// Functions that return their argument, or reject its row.
const IDENTITIES: &[&str] = &["asked", "not_null", "pinned", "shield", "whole"];

pub(super) type Term = Rc<str>;
pub(super) type Physical = Arc<dyn PhysicalExpr>;

pub(super) fn term(text: String) -> Term {
    if text.len() <= TERM_BYTES_MAX { text.into() } else { format!("#{}", digest(&text)).into() }
}

pub(super) fn joined<T: AsRef<str>>(parts: impl IntoIterator<Item = T>, separator: &str) -> String {
    let parts: Vec<T> = parts.into_iter().collect();
    parts.iter().map(AsRef::as_ref).collect::<Vec<&str>>().join(separator)
}

/// A name, quoted unless it is a word.
pub(super) fn name(text: &str) -> String {
    if text.chars().all(|c| c.is_alphanumeric() || c == '_') { text.to_owned() } else { quoted(text, '`') }
}

pub(super) fn quoted(text: &str, quote: char) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &format!("{quote}{quote}")))
}

/// A column, and where its values come from.
#[derive(Clone, Debug)]
pub(super) struct Column {
    pub term: Term,
    pub field: FieldRef,
    /// The table columns that it is computed from, as table and column.
    pub reads: Rc<BTreeSet<(Term, Term)>>,
    /// The results of operators, such as aggregates, that it is or is computed from.
    pub results: Rc<BTreeSet<Term>>,
}

impl Column {
    pub(super) fn new<'c>(text: String, field: &FieldRef, from: impl IntoIterator<Item = &'c Self>) -> Self {
        let mut reads = BTreeSet::new();
        let mut results = BTreeSet::new();
        for column in from {
            reads.extend(column.reads.iter().cloned());
            results.extend(column.results.iter().cloned());
        }
        Self { term: term(text), field: field.clone(), reads: Rc::new(reads), results: Rc::new(results) }
    }

    /// This column as a result of the operator `id`.
    pub(super) fn of_operator(&self, id: &str, field: &FieldRef) -> Self {
        let mut column = Self::new(format!("{id}.{}", self.term), field, [self]);
        Rc::make_mut(&mut column.results).insert(column.term.clone());
        column
    }

    pub(super) fn with_field(&self, field: &FieldRef) -> Self {
        Self { field: field.clone(), ..self.clone() }
    }

    pub(super) fn data_type(&self) -> &DataType {
        self.field.data_type()
    }
}

/// Those of `columns` that `expr` reads.
pub(super) fn columns_read<'c>(expr: &Physical, columns: &'c [Column]) -> Vec<&'c Column> {
    collect_columns(expr).iter().filter_map(|column| columns.get(column.index())).collect()
}

pub(super) fn schema_of(columns: &[Column]) -> SchemaRef {
    Arc::new(Schema::new(columns.iter().map(|column| column.field.clone()).collect::<Vec<_>>()))
}

/// Whether `to` holds all values of `from` unchanged.
pub(super) fn widens(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Decimal128(fewer, scale), DataType::Decimal128(more, same)) => fewer <= more && scale == same,
        _ if from.is_signed_integer() && to.is_signed_integer() => from.primitive_width() <= to.primitive_width(),
        _ => from == to || type_text(from) == type_text(to),
    }
}

/// A type without Arrow's choice of layout.
pub(super) fn type_text(data_type: &DataType) -> String {
    use DataType as T;

    let bits = 8 * data_type.primitive_width().unwrap_or(0);
    match data_type {
        T::Null => "null".into(),
        T::Boolean => "boolean".into(),
        T::Int8 | T::Int16 | T::Int32 | T::Int64 => format!("int{bits}"),
        T::UInt8 | T::UInt16 | T::UInt32 | T::UInt64 => format!("uint{bits}"),
        T::Float16 | T::Float32 | T::Float64 => format!("float{bits}"),
        T::Decimal32(digits, scale)
        | T::Decimal64(digits, scale)
        | T::Decimal128(digits, scale)
        | T::Decimal256(digits, scale) => {
            format!("decimal{bits}({digits},{scale})")
        }
        T::Utf8 | T::LargeUtf8 | T::Utf8View => "string".into(),
        T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_) => "bytes".into(),
        T::Date32 | T::Date64 => format!("date{bits}"),
        T::Time32(unit) | T::Time64(unit) => format!("time_{}", unit_text(unit)),
        T::Timestamp(unit, None) => format!("timestamp_{}", unit_text(unit)),
        T::Timestamp(unit, Some(zone)) => format!("timestamp_{}({zone})", unit_text(unit)),
        T::Duration(unit) => format!("duration_{}", unit_text(unit)),
        T::Interval(_) => format!("interval{bits}"),
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) | T::ListView(item) | T::LargeListView(item) => {
            format!("array<{}>", field_type(item))
        }
        T::Map(entry, _) => format!("map<{}>", field_type(entry)),
        T::Struct(fields) => {
            format!("row<{}>", joined(fields.iter().map(|field| format!("{} {}", name(field.name()), field_type(field))), ","))
        }
        T::Dictionary(_, values) => type_text(values),
        T::RunEndEncoded(_, values) => field_type(values),
        T::Union(fields, _) => format!("union<{}>", joined(fields.iter().map(|(_, field)| field_type(field)), ",")),
    }
}

fn unit_text(unit: &arrow::datatypes::TimeUnit) -> &'static str {
    use arrow::datatypes::TimeUnit as U;
    match unit {
        U::Second => "s",
        U::Millisecond => "ms",
        U::Microsecond => "us",
        U::Nanosecond => "ns",
    }
}

fn field_type(field: &Field) -> String {
    let text = type_text(field.data_type());
    time_digits(field).map_or_else(|| text.clone(), |digits| format!("{text}({digits})"))
}

/// The part of a type that is in the term of a table's column. It leaves out what may be widened, and the fields of a ROW, of which
/// a source has only those that are read.
pub(super) fn type_suffix(data_type: &DataType) -> String {
    match data_type {
        DataType::Struct(_) => String::new(),
        DataType::Decimal128(_, scale) => format!(":decimal(*,{scale})"),
        integer if integer.is_signed_integer() => String::new(),
        other => format!(":{}", type_text(other)),
    }
}

/// One value of an array, without its type.
pub(super) fn value_text(array: &dyn Array, row: usize) -> String {
    use DataType as T;

    let all = |values: &dyn Array| format!("[{}]", joined((0..values.len()).map(|at| value_text(values, at)), ", "));
    let hex = |bytes: &[u8]| format!("x'{}'", joined(bytes.iter().map(|byte| format!("{byte:02x}")), ""));
    match array.data_type() {
        _ if array.is_null(row) => "null".into(),
        T::Null => "null".into(),
        T::List(_) => all(&array.as_list::<i32>().value(row)),
        T::LargeList(_) => all(&array.as_list::<i64>().value(row)),
        T::FixedSizeList(..) => all(&array.as_fixed_size_list().value(row)),
        T::Map(..) => all(&array.as_map().value(row)),
        T::Struct(_) => format!("({})", joined(array.as_struct().columns().iter().map(|field| value_text(field, row)), ", ")),
        kind => match kind.primitive_width().filter(|_| !kind.is_numeric()) {
            Some(width) => {
                let data = array.to_data();
                hex(&data.buffers()[0][(data.offset() + row) * width..][..width])
            }
            None => {
                let text = array_value_to_string(array, row).unwrap_or_else(|_| format!("{:?}", array.slice(row, 1)));
                if kind.is_numeric() || *kind == T::Boolean { text } else { quoted(&text, '\'') }
            }
        },
    }
}

pub(super) fn literal_text(value: &ScalarValue) -> String {
    let text = value.to_array().map_or_else(|_| format!("{value:?}"), |array| value_text(&array, 0));
    let kind = value.data_type();
    if kind.is_string() || kind == DataType::Boolean { text } else { text + &type_suffix(&kind) }
}

/// The columns that expressions are over.
pub(super) struct Scope<'c> {
    columns: &'c [Column],
    schema: SchemaRef,
}

impl<'c> Scope<'c> {
    pub(super) fn new(columns: &'c [Column]) -> Self {
        Self { columns, schema: schema_of(columns) }
    }

    /// The column that `expr` computes.
    pub(super) fn column(&self, expr: &Physical, field: &FieldRef) -> Column {
        Column::new(self.term(expr).to_string(), field, columns_read(expr, self.columns))
    }

    fn field(&self, expr: &Physical) -> FieldRef {
        expr.return_field(&self.schema).unwrap_or_else(|_| Arc::new(Field::new("", DataType::Null, true)))
    }

    /// The term with its type, where the term doesn't imply it.
    fn typed(&self, expr: &Physical) -> String {
        let text = self.term(expr);
        let field = self.field(expr);
        let kind = field.data_type();
        if kind.is_numeric() || kind.is_nested() { format!("{text}::{}", type_text(kind)) } else { text.to_string() }
    }

    pub(super) fn term(&self, expr: &Physical) -> Term {
        if let Some(column) = expr.downcast_ref::<df::Column>().and_then(|column| self.columns.get(column.index())) {
            return column.term.clone();
        }

        let children = expr.children();
        let is_wrapper = expr.downcast_ref::<ScaledColumn>().is_some()
            || expr.downcast_ref::<DecimalRange>().is_some()
            || expr.downcast_ref::<ConcatLimit>().is_some();
        if let Some(inner) = children.last().filter(|_| is_wrapper) {
            return self.term(inner);
        }

        let call =
            expr.downcast_ref::<CheckedCall>().map(CheckedCall::call).or_else(|| expr.downcast_ref::<ScalarFunctionExpr>());
        if let Some(call) = call {
            return self.call(call, &self.field(expr));
        }
        if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
            return self.binary(binary, expr);
        }
        if let Some(cast) = expr.downcast_ref::<CastExpr>() {
            return self.cast(if cast.cast_options().safe { "try_cast" } else { "cast" }, cast.expr(), cast.cast_type());
        }
        if let Some(cast) = expr.downcast_ref::<TryCastExpr>() {
            return self.cast("try_cast", cast.expr(), cast.cast_type());
        }

        let of_children = |name: &str| format!("{name}({})", joined(children.iter().map(|child| self.term(child)), ", "));
        let not = |is_negated: bool| if is_negated { "not_" } else { "" };

        term(if let Some(literal) = expr.downcast_ref::<Literal>() {
            literal_text(literal.value())
        } else if let Some(case) = expr.downcast_ref::<CaseExpr>() {
            of_children(&format!("case{}{}", case.expr().map_or("", |_| "_of"), case.else_expr().map_or("", |_| "_else")))
        } else if let Some(list) = expr.downcast_ref::<InListExpr>() {
            let values: BTreeSet<Term> = list.list().iter().map(|value| self.term(value)).collect();
            format!("{}in({}; {})", not(list.negated()), self.term(list.expr()), joined(values, ", "))
        } else if let Some(like) = expr.downcast_ref::<LikeExpr>() {
            of_children(&format!("{}{}like", not(like.negated()), if like.case_insensitive() { "i" } else { "" }))
        } else if expr.downcast_ref::<IsNullExpr>().is_some() {
            of_children("is_null")
        } else if expr.downcast_ref::<IsNotNullExpr>().is_some() {
            of_children("is_not_null")
        } else if expr.downcast_ref::<NotExpr>().is_some() {
            of_children("not")
        } else if expr.downcast_ref::<CheckedNegative>().is_some() {
            of_children("negative")
        } else if expr.downcast_ref::<TrueIfError>().is_some() {
            of_children("true_if_error")
        } else if expr.downcast_ref::<LazyCoalesce>().is_some() {
            of_children("coalesce")
        } else {
            // Its own text has column names, so a mere renaming counts as a change. That errs on the safe side.
            of_children(&format!("other#{}", digest(&expr.to_string())))
        })
    }

    fn cast(&self, name: &str, value: &Physical, to: &DataType) -> Term {
        let field = self.field(value);
        match field.data_type() {
            from if widens(from, to) => self.term(value),
            from if from.is_nested() => term(format!("{name}({} as {})", self.typed(value), type_text(to))),
            _ => term(format!("{name}({} as {})", self.term(value), type_text(to))),
        }
    }

    fn binary(&self, binary: &BinaryExpr, whole: &Physical) -> Term {
        let op = *binary.op();
        if matches!(op, Operator::And | Operator::Or) {
            let mut open = vec![whole];
            let mut parts = BTreeSet::new();
            while let Some(part) = open.pop() {
                match part.downcast_ref::<BinaryExpr>().filter(|inner| *inner.op() == op) {
                    Some(inner) => open.extend([inner.left(), inner.right()]),
                    None => drop(parts.insert(self.term(part))),
                }
            }
            return term(format!("({})", joined(parts, if op == Operator::And { " and " } else { " or " })));
        }

        let (left, right) = (self.term(binary.left()), self.term(binary.right()));
        let is_symmetric = matches!(op, Operator::Eq | Operator::NotEq | Operator::Plus | Operator::Multiply);
        let (left, right) = if is_symmetric && right < left { (right, left) } else { (left, right) };

        term(match (op, self.field(whole).data_type()) {
            (Operator::Gt, _) => format!("({right} < {left})"),
            (Operator::GtEq, _) => format!("({right} <= {left})"),
            (_, DataType::Boolean) => format!("({left} {op} {right})"),
            (_, result) => format!("({left} {op} {right}):{}", type_text(result)),
        })
    }

    fn call(&self, call: &ScalarFunctionExpr, result: &Field) -> Term {
        let function = call.fun();
        let args = call.args();
        let as_columns =
            || args.iter().map(|arg| Column::new(self.term(arg).to_string(), &self.field(arg), [])).collect::<Vec<_>>();
        if let Some(body) = compiled_body(function) {
            return Scope::new(&as_columns()).term(body);
        }

        let name = match UserCall::of(function).map(|call| &call.implementation) {
            Some(Implementation::Sql { body, .. }) => return Scope::new(&as_columns()).term(body),
            Some(Implementation::External { identity, .. }) => identity.as_str(),
            None => function.name(),
        };

        if let Some(steps) = steps_of(function) {
            let mut values = as_columns();
            for (step, places) in steps {
                let read: Vec<Column> = places.iter().map(|at| values[*at].clone()).collect();
                let scope = Scope::new(&read);
                values.push(Column::new(scope.term(step).to_string(), &scope.field(step), []));
            }
            return values.pop().map_or_else(|| "null".into(), |last| last.term);
        }

        let parameters = stored_parameters(function).or_else(|| declared_length::stored_parameters(function));
        let parameters = parameters.map(|text| format!("{{{text}}}")).unwrap_or_default();
        match args {
            [value] if declared_length::only_checks(function) || IDENTITIES.contains(&name) => self.term(value),
            [row, path @ ..] if name == "get_field" => {
                let path = joined(path.iter().map(|key| format!("[{}]", self.term(key))), "");
                term(format!("{}{path}{}", self.term(row), type_suffix(result.data_type())))
            }
            _ => {
                let args = joined(args.iter().map(|arg| self.typed(arg)), ", ");
                let variant = if with_rounded_json(function).is_some() { "{exact}" } else { "" };
                term(format!("{name}{variant}{parameters}({args}):{}", field_type(result)))
            }
        }
    }
}

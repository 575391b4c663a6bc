//! The kinds of text in jobs and batch queries. Only a query with a UUID or a built document is rewritten, so others keep their
//! plans. Its columns are marked with their kinds, which carries these through views.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchemaRef, Result};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, ScalarUDF};
use tiderace_functions::postgres::PREFIX;

use super::{Kind, TextDialect, Typing, infer};
use crate::bind::pattern::navigation;
use crate::bind::user_functions::declared::result_field;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::format::columns::is_json;
use crate::functions::builtin;
use crate::parse::types::{JSON, TYPE_METADATA, UUID, is_declared_json, is_uuid};
use crate::tree::{PlanWalk, Walk};

/// The field metadata key for a kind that the type doesn't tell: that of a built document, or of an array's elements.
const KIND_METADATA: &str = "tiderace.kind";
const KIND_NAMES: [(Kind, &str); 3] = [(Kind::Uuid, "uuid"), (Kind::Json, "json"), (Kind::Jsonb, "jsonb")];

/// Rewrites a plan whose types are not coerced yet.
pub(crate) fn apply(plan: LogicalPlan) -> Result<LogicalPlan> {
    with_parameters(plan, |_| false)
}

/// Like [`apply`]. Parameters take the type of what they meet, as literals do.
pub(crate) fn with_parameters(plan: LogicalPlan, is_parameter: fn(&Expr) -> bool) -> Result<LogicalPlan> {
    if !is_needed(&plan)? {
        return Ok(plan);
    }

    let dialect = Jobs { is_parameter, missing: RefCell::default() };
    let (plan, kinds) = infer(&dialect, plan)?;
    dialect.check()?;
    marked(plan, &kinds)
}

/// Rewrites an expression over the columns of `schema`.
pub(crate) fn expression(expr: Expr, schema: &DFSchemaRef) -> Result<Expr> {
    Ok(with_kind(expr, schema)?.0)
}

/// Marks a column that `expr` computes.
pub(crate) fn computed(mut field: Field, expr: &Expr, schema: &DFSchemaRef) -> Result<Field> {
    let (_, kind) = with_kind(expr.clone(), schema)?;
    let marks = missing_marks(&field, kind);
    field.metadata_mut().extend(marks);
    Ok(field)
}

fn with_kind(expr: Expr, schema: &DFSchemaRef) -> Result<(Expr, Kind)> {
    if !has_call(&expr)? && !has_marks(schema) {
        return Ok((expr, Kind::Other));
    }

    let dialect = Jobs { is_parameter: |_| false, missing: RefCell::default() };
    let kinds = schema.fields().iter().map(|field| dialect.kind_of(field)).collect();
    let typed = Typing { dialect: &dialect, scopes: vec![(schema.clone(), kinds)], recursive: HashMap::new() }.expr(expr)?;
    dialect.check()?;
    Ok(typed)
}

fn has_marks(schema: &DFSchemaRef) -> bool {
    schema.fields().iter().any(|field| marked_kind(field).is_some())
}

fn has_call(expr: &Expr) -> Result<bool> {
    expr.exists(|part| Ok(matches!(part, Expr::ScalarFunction(call) if own_name(&call.func).is_some())))
}

fn is_needed(plan: &LogicalPlan) -> Result<bool> {
    let stop_if = |is_found| if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue };
    let walked = plan.apply_nested(|node| match node {
        LogicalPlan::TableScan(_) | LogicalPlan::EmptyRelation(_) => Ok(stop_if(has_marks(node.schema()))),
        _ => node.apply_exprs(|expr| has_call(expr).map(stop_if)),
    })?;
    Ok(walked == TreeNodeRecursion::Stop)
}

/// The name of an internal function, without its prefix.
fn own_name(function: &ScalarUDF) -> Option<&str> {
    function.name().strip_prefix(PREFIX).filter(|_| result_field(function).is_none())
}

fn marked_kind(field: &Field) -> Option<Kind> {
    let mark = field.metadata().get(KIND_METADATA);
    let named = KIND_NAMES.iter().find(|(_, name)| mark.is_some_and(|mark| mark == name));
    named.map(|(kind, _)| *kind).or(is_uuid(field).then_some(Kind::Uuid))
}

/// The metadata that `field` needs to have this kind. An empty value removes a mark, such as one that a cast has kept.
fn missing_marks(field: &Field, kind: Kind) -> BTreeMap<String, String> {
    let name = KIND_NAMES.iter().find(|(own, _)| *own == kind).map(|(_, name)| *name);
    let is_text = field.data_type().is_string();
    let is_array = matches!(field.data_type(), DataType::List(item) if item.data_type().is_string());
    let (type_mark, kind_mark) = match name {
        Some(_) if is_text && kind == Kind::Uuid => (UUID, ""),
        Some(name) if is_text => (JSON, name),
        Some(name) if is_array => ("", name),
        _ if marked_kind(field).is_none() => return BTreeMap::new(),
        _ if is_text && kind == Kind::Declared => (JSON, ""),
        _ => ("", ""),
    };

    let marks = [(TYPE_METADATA, type_mark), (KIND_METADATA, kind_mark)].into_iter();
    let missing = marks.filter(|(key, mark)| field.metadata().get(*key).map_or("", String::as_str) != *mark);
    missing.map(|(key, mark)| (key.to_owned(), mark.to_owned())).collect()
}

fn marked(plan: LogicalPlan, kinds: &[Kind]) -> Result<LogicalPlan> {
    let schema = plan.schema().clone();
    let marks = Vec::from_iter(schema.fields().iter().zip(kinds).map(|(field, kind)| missing_marks(field, *kind)));
    if marks.iter().all(BTreeMap::is_empty) {
        return Ok(plan);
    }

    let (exprs, input) = match plan {
        LogicalPlan::Projection(projection) => (projection.expr, projection.input),
        other => (schema.columns().into_iter().map(Expr::Column).collect(), Arc::new(other)),
    };
    let exprs = exprs.into_iter().zip(schema.iter()).zip(marks).map(|((expr, (table, field)), marks)| {
        if marks.is_empty() {
            return expr;
        }
        expr.unalias().alias_qualified_with_metadata(table.cloned(), field.name(), Some(FieldMetadata::new(marks)))
    });
    Ok(LogicalPlan::Projection(Projection::try_new(exprs.collect(), input)?))
}

struct Jobs {
    is_parameter: fn(&Expr) -> bool,
    /// A function that the query needs, and that only clients have.
    missing: RefCell<Option<String>>,
}

impl Jobs {
    fn check(&self) -> Result<()> {
        let Some(name) = self.missing.take() else { return Ok(()) };
        let what = match name.trim_start_matches('_') {
            "json_extract_path_text" => "casting it to a type other than STRING",
            "json_extract_path" => "a subscript",
            _ => "array_remove",
        };
        let error = Diagnostic::new(Code::Unsupported, format!("a document that was built in SQL does not support {what}"));
        Err(external(error.hint("CAST it AS STRING first, or read it with ->>")))
    }
}

impl TextDialect for Jobs {
    fn call(&self, name: &str, arguments: Vec<Expr>) -> Expr {
        // Ours take arrays too.
        let Ok(function) = builtin(&format!("{PREFIX}{}", name.trim_start_matches('_'))) else {
            self.missing.replace(Some(name.to_owned()));
            return arguments.into_iter().next().unwrap_or_default();
        };
        function.call(arguments)
    }

    fn kind_of(&self, field: &Field) -> Kind {
        let own = if let DataType::List(item) = field.data_type() { item.as_ref() } else { field };
        let is_declared = is_declared_json(own) || is_json(own);
        marked_kind(field).unwrap_or(if is_declared { Kind::Declared } else { Kind::Other })
    }

    fn result_of(&self, function: &ScalarUDF, first: Kind) -> Option<Kind> {
        if let Some(field) = result_field(function) {
            return Some(self.kind_of(field));
        }
        if navigation::marker(function.name()).is_some() {
            return Some(first.settled());
        }

        Some(match own_name(function)? {
            "cast_uuid" | "try_cast_uuid" | "uuid_in" => Kind::Uuid,
            "jsonb_in" | "json_merge" => Kind::Jsonb,
            "json_concatenate" | "json_unique" => first,
            "json_sort_key" => Kind::Other,
            _ => Kind::Json,
        })
    }

    fn parameter(&self, expr: &Expr) -> Option<Kind> {
        (self.is_parameter)(expr).then_some(Kind::Unknown)
    }
}

//! Marks the columns that hold JSON. Without that mark, connectors and clients take such a column for a STRING.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::metadata::FieldMetadata;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, cast};

use crate::bind::table::has_format_of;
use crate::connect::Options;
use crate::format::columns::set_json;
use crate::functions::json_text;
use crate::parse::types::{JSON, TYPE_METADATA, is_declared_json};

/// `field` as a table with these `options` stores it; `None` if it is so already.
pub(crate) fn for_table(field: &FieldRef, options: &Options) -> Option<FieldRef> {
    // Debezium and Canal put a document's text into a string.
    Some(marked(field, !has_format_of(options, &["debezium", "canal-json"]))).filter(|marked| marked != field)
}

fn marked(field: &FieldRef, is_embedded: bool) -> FieldRef {
    let inner = |field| marked(field, is_embedded);
    let mut field = field.as_ref().clone().with_data_type(match field.data_type() {
        DataType::List(item) => DataType::List(inner(item)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(inner).collect()),
        DataType::Map(entries, is_sorted) => DataType::Map(inner(entries), *is_sorted),
        other => other.clone(),
    });

    if is_declared_json(&field) {
        set_json(&mut field, is_embedded);
    }

    Arc::new(field)
}

/// Gives the results of `->` among the columns of `plan` the type JSON, if `is_wanted`. Nothing can store or show a union.
pub(crate) fn in_place_of_unions(plan: LogicalPlan, is_wanted: impl FnOnce() -> bool) -> Result<LogicalPlan> {
    let is_union = |field: &FieldRef| matches!(field.data_type(), DataType::Union(..));
    let schema = plan.schema().clone();
    if !schema.fields().iter().any(is_union) || !is_wanted() {
        return Ok(plan);
    }

    let (exprs, input) = match plan {
        LogicalPlan::Projection(projection) => (projection.expr, projection.input),
        other => (schema.columns().into_iter().map(Expr::Column).collect(), Arc::new(other)),
    };
    let mark = FieldMetadata::new([(TYPE_METADATA.to_owned(), JSON.to_owned())].into());
    let exprs = exprs.into_iter().zip(schema.iter()).map(|(expr, (table, field))| {
        if !is_union(field) {
            return expr;
        }
        let text = cast(json_text(expr.unalias()), DataType::Utf8View);
        text.alias_qualified_with_metadata(table.cloned(), field.name(), Some(mark.clone()))
    });
    Ok(LogicalPlan::Projection(Projection::try_new(exprs.collect(), input)?))
}

//! Maps PostgreSQL's types to the kinds of text that the planner infers, and back.

use std::collections::HashMap;

use arrow::datatypes::{DataType, Field};
use datafusion::common::Result;
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan, ScalarUDF};
use pgwire::api::Type;
use tiderace_base::types::TYPE_METADATA;
use tiderace_planner::plan::served::{Kind, TextDialect, change_columns, infer, parameter_index};

use super::{Function, Postgres, function};
use crate::values::types;

pub(super) fn apply(dialect: &Postgres, plan: LogicalPlan) -> Result<LogicalPlan> {
    let (plan, kinds) = infer(dialect, plan)?;
    let fields = plan.schema().fields().clone();
    change_columns(plan, |at, column| {
        let pg_type = Some(pg_type(kinds[at], fields[at].data_type())).filter(|own| *own != types::of_field(&fields[at]))?;
        let mark = types::field("", &pg_type).metadata().get(TYPE_METADATA).cloned().unwrap_or_default();
        Some((column, Some(FieldMetadata::new([(TYPE_METADATA.to_owned(), mark)].into()))))
    })
}

/// The parameters that a typed plan reads as UUIDs, with their types. Drivers that ask for these refuse to send a UUID as text.
pub(crate) fn uuid_parameters(plan: &LogicalPlan) -> Result<HashMap<usize, Type>> {
    let mut found = HashMap::new();
    let mut visit = |expr: &Expr| {
        if let Expr::ScalarFunction(call) = expr
            && let (name @ ("uuid_in" | "_uuid_in"), [value]) = (call.name(), &call.args[..])
            && let Some(index) = parameter_index(if let Expr::Cast(cast) = value { &cast.expr } else { value })
        {
            found.insert(index, if name == "uuid_in" { Type::UUID } else { Type::UUID_ARRAY });
        }
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply_with_subqueries(|node| node.apply_expressions(|expr| expr.apply(&mut visit)))?;
    Ok(found)
}

impl TextDialect for Postgres {
    fn call(&self, name: &str, arguments: Vec<Expr>) -> Expr {
        ScalarUDF::from(function(name, self.style).expect("the name is a constant of the dialect")).call(arguments)
    }

    fn kind_of(&self, field: &Field) -> Kind {
        match field.data_type() {
            DataType::List(item) if item.data_type().is_nested() => Kind::Other,
            DataType::List(_) | DataType::Utf8View | DataType::Utf8 => match kind_of_type(&types::of_field(field)) {
                Kind::Jsonb if types::marked(field).is_none() => Kind::Stored,
                other => other,
            },
            _ => Kind::Other,
        }
    }

    fn result_of(&self, function: &ScalarUDF, _first: Kind) -> Option<Kind> {
        function.inner().downcast_ref::<Function>().map(|own| self.kind_of(own.result()))
    }

    fn parameter(&self, expr: &Expr) -> Option<Kind> {
        let declared = self.parameters.get(parameter_index(expr)?).and_then(Option::as_ref).map(kind_of_type);
        Some(declared.filter(|kind| *kind != Kind::Other).unwrap_or(Kind::Unknown))
    }

    fn type_name(&self, kind: Kind, data_type: &DataType) -> Option<String> {
        Some(types::sql_name(&pg_type(kind, data_type), -1))
    }
}

fn kind_of_type(pg_type: &Type) -> Kind {
    match *types::element(pg_type).unwrap_or(pg_type) {
        Type::JSON => Kind::Json,
        Type::JSONB => Kind::Jsonb,
        Type::UUID => Kind::Uuid,
        _ => Kind::Other,
    }
}

fn pg_type(kind: Kind, data_type: &DataType) -> Type {
    let (scalar, array) = match kind {
        Kind::Json => (Type::JSON, Type::JSON_ARRAY),
        Kind::Stored | Kind::Jsonb => (Type::JSONB, Type::JSONB_ARRAY),
        Kind::Uuid => (Type::UUID, Type::UUID_ARRAY),
        _ => return types::of_data_type(data_type),
    };

    match data_type {
        DataType::List(item) if item.data_type().is_string() => array,
        _ if data_type.is_string() => scalar,
        _ => types::of_data_type(data_type),
    }
}

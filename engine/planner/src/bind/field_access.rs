//! `row.field`, `map[key]` and `list[n]`. A field that a value doesn't have is reported in the user's terms, and a MAP's element is found
//! by a key of the map's own type. DataFusion would take a literal key for the name of a field, and can't compare it with keys that are
//! stored as views.

use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use datafusion::common::{Column, DFSchema, DataFusionError, Result, SchemaError, TableReference};
use datafusion::functions_nested::extract::array_element_udf;
use datafusion::functions_nested::map_extract::map_extract_udf;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawFieldAccessExpr};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, GetFieldAccess, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility, lit,
};

use crate::diagnostics::library_messages::no_fields;
use crate::diagnostics::{FIELDS_OF, external};
use crate::parse::types::data_type_name;

/// Plans postfix accessors: `.field`, `[key]`, `[n]`.
#[derive(Debug)]
pub(crate) struct FieldAccess;

impl ExprPlanner for FieldAccess {
    fn plan_field_access(&self, expr: RawFieldAccessExpr, schema: &DFSchema) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let Ok(kind) = expr.expr.get_type(schema) else { return Ok(PlannerResult::Original(expr)) };
        if let (GetFieldAccess::NamedStructField { name }, false) = (&expr.field_access, matches!(kind, DataType::Map(..)))
            && let Some(name) = name.try_as_str().flatten()
        {
            let of = match &expr.expr {
                Expr::Column(column) => column.name.clone(),
                _ => "this".to_owned(),
            };
            if let Some(wrong) = Wrong::find(&of, &kind, name) {
                return Err(wrong.error());
            }
        }

        if !matches!(kind, DataType::Map(..)) {
            return Ok(PlannerResult::Original(expr));
        }

        let key = match &expr.field_access {
            GetFieldAccess::NamedStructField { name } => Expr::Literal(name.clone(), None),
            GetFieldAccess::ListIndex { key } => key.as_ref().clone(),
            GetFieldAccess::ListRange { .. } => return Ok(PlannerResult::Original(expr)),
        };

        let found = map_extract_udf().call(vec![expr.expr, key]);
        Ok(PlannerResult::Planned(array_element_udf().call(vec![found, lit(1i64)])))
    }

    fn plan_compound_identifier(
        &self,
        field: &Field,
        _qualifier: Option<&TableReference>,
        nested_names: &[String],
    ) -> Result<PlannerResult<Vec<Expr>>> {
        let mut of = field.name();
        let mut kind = field.data_type();
        for name in nested_names {
            if let Some(wrong) = Wrong::find(of, kind, name) {
                // An error here would be treated as "not handled", so defer it until the expression is typed.
                return Ok(PlannerResult::Planned(ScalarUDF::new_from_impl(Refusal::new(wrong)).call(Vec::new())));
            }
            let DataType::Struct(fields) = kind else { break };
            let Some(inner) = fields.iter().find(|field| field.name() == name) else { break };
            of = inner.name();
            kind = inner.data_type();
        }

        Ok(PlannerResult::Original(Vec::new()))
    }
}

/// An access to a field that doesn't exist.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Wrong {
    /// The ROW has no such field.
    Unknown { of: String, name: String, fields: Fields },
    /// The value is not a ROW.
    NoRow { of: String, kind: DataType },
}

impl Wrong {
    /// What is wrong with `of.name`, where `of` has the type `kind`.
    fn find(of: &str, kind: &DataType, name: &str) -> Option<Self> {
        match kind {
            DataType::Struct(fields) if fields.iter().any(|field| field.name() == name) => None,
            DataType::Struct(fields) => Some(Self::Unknown { of: of.to_owned(), name: name.to_owned(), fields: fields.clone() }),
            DataType::Map(..) | DataType::Null | DataType::Union(..) | DataType::Dictionary(..) => None,
            _ => Some(Self::NoRow { of: of.to_owned(), kind: kind.clone() }),
        }
    }

    /// Reports an unknown field as an unresolved name, with the fields that exist.
    fn error(&self) -> DataFusionError {
        match self {
            Self::Unknown { of, name, fields } => {
                let column = |name: &str| Column::new(Some(TableReference::partial(FIELDS_OF, of.as_str())), name);
                let valid_fields = fields.iter().map(|field| column(field.name())).collect();
                DataFusionError::SchemaError(
                    Box::new(SchemaError::FieldNotFound { field: Box::new(column(name)), valid_fields }),
                    Box::new(None),
                )
            }
            Self::NoRow { of, kind } => {
                let what = if of == "this" { of.clone() } else { format!("`{of}`") };
                external(no_fields(&what, &data_type_name(kind)))
            }
        }
    }
}

/// Whether `expr` stands for a field that doesn't exist.
pub(crate) fn is_missing_field(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func.inner().downcast_ref::<Refusal>().is_some())
}

/// A placeholder for a missing field. It fails the query as soon as its type is requested.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Refusal {
    wrong: Wrong,
    signature: Signature,
}

impl Refusal {
    fn new(wrong: Wrong) -> Self {
        Self { wrong, signature: Signature::nullary(Volatility::Immutable) }
    }
}

impl ScalarUDFImpl for Refusal {
    fn name(&self) -> &str {
        "field"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Err(self.wrong.error())
    }

    fn return_field_from_args(&self, _args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Err(self.wrong.error())
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(self.wrong.error())
    }
}

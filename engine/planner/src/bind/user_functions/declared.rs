//! A user function while names are resolved. It checks the arguments of its calls, which are replaced before anything runs.

use arrow::compute::can_cast_types;
use arrow::datatypes::{DataType, FieldRef, Fields, SchemaRef};
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::{ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::parse::marker::marker;
use crate::parse::types::sql_name;

/// Begins the name under which a table function is called, so that a built-in scalar function may have the same name.
pub(super) const TABLE_PREFIX: &str = marker!("table ");

/// What a definition says before its body.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Header {
    /// In lower case.
    pub name: String,
    pub parameters: SchemaRef,
    /// For a table function, the list of its rows.
    pub result: FieldRef,
    /// Empty for a scalar function.
    pub columns: Fields,
}

/// The size of a body together with those of the functions that it calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Size {
    pub nodes: usize,
    pub depth: usize,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Declared {
    pub header: Header,
    pub call_name: String,
    /// Over a column for each parameter. Its types and time zones are resolved with each call.
    pub body: Expr,
    pub size: Size,
    pub signature: Signature,
}

/// The declared result of a user's function.
pub(crate) fn result_field(function: &ScalarUDF) -> Option<&FieldRef> {
    Declared::of(function).map(|declared| &declared.header.result)
}

impl Declared {
    pub(super) fn of(function: &ScalarUDF) -> Option<&Self> {
        function.inner().downcast_ref()
    }

    /// The function, if `expr` is a call of one.
    pub(super) fn called_by(expr: &Expr) -> Option<&Self> {
        if let Expr::ScalarFunction(call) = expr { Self::of(&call.func) } else { None }
    }

    fn check_arguments(&self, args: &ReturnFieldArgs<'_>) -> Result<(), Diagnostic> {
        let name = &self.header.name;
        let parameters = self.header.parameters.fields();
        if args.arg_fields.len() != parameters.len() {
            let declared: Vec<_> = parameters.iter().map(|field| format!("{} {}", field.name(), sql_name(field))).collect();
            let message =
                format!("wrong number of arguments for `{name}`: {} instead of {}", args.arg_fields.len(), declared.len());
            return Err(Diagnostic::new(Code::TypeMismatch, message).hint(format!("it is {name}({})", declared.join(", "))));
        }

        for (at, (given, parameter)) in args.arg_fields.iter().zip(parameters).enumerate() {
            // As in PostgreSQL, a string literal can stand for a value of another type.
            let is_literal = given.data_type().is_string() && args.scalar_arguments.get(at).is_some_and(Option::is_some);
            let is_parsed = is_literal && !parameter.data_type().is_nested();
            if !is_parsed && !is_assignable(given.data_type(), parameter.data_type()) {
                let wanted = sql_name(parameter);
                let given = sql_name(given);
                let message = format!("argument `{}` of `{name}` must be {wanted}, not {given}", parameter.name());
                return Err(Diagnostic::new(Code::TypeMismatch, message).hint(format!("write CAST(… AS {wanted})")));
            }
        }

        Ok(())
    }
}

/// Whether a value is converted without a CAST.
pub(super) fn is_assignable(from: &DataType, to: &DataType) -> bool {
    use DataType as T;

    match (from, to) {
        (T::Null, _) => true,
        (T::Dictionary(_, from), _) => is_assignable(from, to),
        (T::List(from), T::List(to)) | (T::Map(from, _), T::Map(to, _)) => is_assignable(from.data_type(), to.data_type()),
        (T::Struct(from), T::Struct(to)) => {
            from.len() == to.len() && from.iter().zip(to).all(|(from, to)| is_assignable(from.data_type(), to.data_type()))
        }
        (T::Date32 | T::Timestamp(..), T::Timestamp(..))
        | (T::Time32(_) | T::Time64(_), T::Time64(_))
        | (T::Duration(_) | T::Interval(_), T::Interval(_))
        | (T::Binary | T::BinaryView | T::LargeBinary | T::FixedSizeBinary(_), T::Binary | T::BinaryView) => {
            can_cast_types(from, to)
        }
        _ => from == to || from.is_numeric() && to.is_numeric() || from.is_string() && to.is_string(),
    }
}

impl ScalarUDFImpl for Declared {
    fn name(&self) -> &str {
        &self.call_name
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let args: Vec<String> = args.iter().map(|arg| arg.schema_name().to_string()).collect();
        Ok(format!("{}({})", self.header.name, args.join(",")))
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.header.result.data_type().clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.check_arguments(&args).map_err(external)?;
        Ok(self.header.result.clone())
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(DataFusionError::Plan(format!("user function `{}` cannot be called here", self.header.name)))
    }
}

//! The definition of a built-in function, its DataFusion adapter and its argument accessors.

use std::cell::Cell;
use std::hash::{Hash, Hasher};

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, StringViewArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature};

use crate::error::{Code, Diagnostic};
use crate::properties::Properties;

/// Returns the coerced argument types and the result type, or `None` if no signature matches.
pub(crate) type Typing = fn(&[DataType]) -> Option<(Vec<DataType>, DataType)>;

/// The family of functions that only the planner calls. They are not listed.
pub(crate) const INTERNAL: &str = "internal";

/// A built-in function.
#[derive(Debug)]
pub(crate) struct Function {
    /// In lower case.
    pub name: &'static str,
    /// Other names.
    pub aliases: &'static [&'static str],
    /// The category.
    pub family: &'static str,
    /// The call syntax.
    pub signature: &'static str,
    /// One sentence.
    pub doc: &'static str,
    /// Whether it can fail, reads the time zone, or is volatile.
    pub properties: Properties,
    /// Argument and result types.
    pub types: Typing,
    /// Evaluates a batch, returning one value per row.
    pub eval: fn(&Call<'_>) -> Result<ArrayRef>,
}

/// One evaluation.
pub(crate) struct Call<'a> {
    /// The function's name.
    pub name: &'static str,
    args: &'a [ColumnarValue],
    /// The size of the results so far, for functions that limit it.
    pub result_bytes: Cell<u64>,
    /// The number of rows to evaluate.
    pub rows: usize,
    /// The result type.
    pub return_type: &'a DataType,
}

impl Call<'_> {
    /// How many arguments there are.
    pub fn arity(&self) -> usize {
        self.args.len()
    }

    /// The type of argument `index`.
    pub fn data_type(&self, index: usize) -> DataType {
        self.args[index].data_type()
    }

    /// The rows in which argument `index` is NULL.
    pub fn nulls(&self, index: usize) -> Option<NullBuffer> {
        match &self.args[index] {
            ColumnarValue::Scalar(value) => value.is_null().then(|| NullBuffer::new_null(self.rows)),
            ColumnarValue::Array(array) => array.logical_nulls(),
        }
    }

    /// Argument `index` as text.
    pub fn text(&self, index: usize) -> Result<Text<'_>> {
        match &self.args[index] {
            ColumnarValue::Scalar(ScalarValue::Utf8View(value) | ScalarValue::Utf8(value) | ScalarValue::LargeUtf8(value)) => {
                Ok(Text::Constant(value.as_deref()))
            }
            ColumnarValue::Scalar(ScalarValue::Null) => Ok(Text::Constant(None)),
            ColumnarValue::Array(array) => array.as_string_view_opt().map(Text::Column).ok_or_else(|| self.internal(index)),
            ColumnarValue::Scalar(_) => Err(self.internal(index)),
        }
    }

    /// Argument `index` as integers.
    pub fn integer(&self, index: usize) -> Result<Integer<'_>> {
        match &self.args[index] {
            ColumnarValue::Scalar(ScalarValue::Int64(value)) => Ok(Integer::Constant(*value)),
            ColumnarValue::Scalar(ScalarValue::Null) => Ok(Integer::Constant(None)),
            ColumnarValue::Array(array) => array.as_primitive_opt().map(Integer::Column).ok_or_else(|| self.internal(index)),
            ColumnarValue::Scalar(_) => Err(self.internal(index)),
        }
    }

    /// Argument `index` as a column of `rows` values.
    pub fn column(&self, index: usize) -> Result<ArrayRef> {
        self.args[index].to_array(self.rows)
    }

    /// As [`Self::column`], but a constant has only one row.
    pub fn unrepeated(&self, index: usize) -> Result<ArrayRef> {
        self.args[index].to_array(1)
    }

    fn internal(&self, index: usize) -> DataFusionError {
        error(Code::Internal, format!("argument {index} has unexpected type {}", self.args[index].data_type()))
    }
}

/// A text argument.
#[derive(Clone, Copy)]
pub(crate) enum Text<'a> {
    /// The same for all rows.
    Constant(Option<&'a str>),
    /// One value per row.
    Column(&'a StringViewArray),
}

impl<'a> Text<'a> {
    /// The value at `row`.
    pub fn get(self, row: usize) -> Option<&'a str> {
        match self {
            Self::Constant(value) => value,
            Self::Column(column) => column.is_valid(row).then(|| column.value(row)),
        }
    }
}

/// An integer argument.
#[derive(Clone, Copy)]
pub(crate) enum Integer<'a> {
    /// The same for all rows.
    Constant(Option<i64>),
    /// One value per row.
    Column(&'a Int64Array),
}

impl Integer<'_> {
    /// The value at `row`.
    pub fn get(self, row: usize) -> Option<i64> {
        match self {
            Self::Constant(value) => value,
            Self::Column(column) => column.is_valid(row).then(|| column.value(row)),
        }
    }
}

/// An error about a row's values or a constant argument.
pub(crate) fn error(code: Code, message: impl Into<String>) -> DataFusionError {
    DataFusionError::External(Box::new(Diagnostic::new(code, message)))
}

/// As [`error`], with advice.
pub(crate) fn error_with_hint(code: Code, message: impl Into<String>, hint: &str) -> DataFusionError {
    DataFusionError::External(Box::new(Diagnostic::new(code, message).hint(hint)))
}

/// Calls a function of one argument on arrays; a scalar argument gives a scalar result.
pub(crate) fn one_argument(args: ScalarFunctionArgs, eval: impl FnOnce(ArrayRef) -> Result<ArrayRef>) -> Result<ColumnarValue> {
    let is_scalar = matches!(args.args.first(), Some(ColumnarValue::Scalar(_)));
    let rows = if is_scalar { 1 } else { args.number_rows };
    let value = args.args.into_iter().next().ok_or_else(|| DataFusionError::Internal("expected one argument".into()))?;
    let out = eval(value.into_array(rows)?)?;
    Ok(if is_scalar { ColumnarValue::Scalar(ScalarValue::try_from_array(&out, 0)?) } else { ColumnarValue::Array(out) })
}

thread_local! {
    static OVERLOAD_ERROR: Cell<Option<Diagnostic>> = const { Cell::new(None) };
}

/// The error for a call whose argument types match no signature.
pub(crate) fn no_overload(function: &str, types: &[DataType], signature: &str) -> DataFusionError {
    let types: Vec<String> = types.iter().map(crate::types::data_type_name).collect();
    let message = format!("no overload of {function} takes ({})", types.join(", "));
    let error = Diagnostic::new(Code::UnknownFunction, message).hint(format!("usage: {signature}"));
    OVERLOAD_ERROR.set(Some(error.clone()));
    DataFusionError::External(Box::new(error))
}

/// Takes this thread's latest error about a call that matches no signature. DataFusion flattens such errors into text, which loses
/// their code and hint. It also recovers from some, so check that the error at hand contains this one's message.
pub fn take_overload_error() -> Option<Diagnostic> {
    OVERLOAD_ERROR.take()
}

/// Whether the type is a string or NULL.
pub(crate) fn is_text(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View | DataType::Null)
}

/// Whether the type is an integer or NULL.
pub(crate) fn is_integer(data_type: &DataType) -> bool {
    data_type.is_integer() || *data_type == DataType::Null
}

/// The coerced type of a time argument: µs, keeping the zone if it is UTC. Strings and dates become timestamps.
pub(crate) fn as_time(data_type: &DataType) -> Option<DataType> {
    Some(match data_type {
        DataType::Timestamp(_, Some(zone)) if matches!(zone.as_ref(), "UTC" | "+00:00" | "Z") => {
            DataType::Timestamp(TimeUnit::Microsecond, Some(zone.clone()))
        }
        DataType::Timestamp(..) | DataType::Date32 | DataType::Date64 | DataType::Null => {
            DataType::Timestamp(TimeUnit::Microsecond, None)
        }
        text if is_text(text) => DataType::Timestamp(TimeUnit::Microsecond, None),
        _ => return None,
    })
}

/// Adapts a built-in function to DataFusion.
#[derive(Debug)]
pub(crate) struct Builtin {
    function: &'static Function,
    aliases: Vec<String>,
    signature: Signature,
}

impl Builtin {
    pub(crate) fn new(function: &'static Function) -> Self {
        Self {
            function,
            aliases: function.aliases.iter().map(|alias| (*alias).to_owned()).collect(),
            signature: Signature::user_defined(function.properties.volatility),
        }
    }

    fn typed(&self, types: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
        (self.function.types)(types).ok_or_else(|| no_overload(self.function.name, types, self.function.signature))
    }
}

impl PartialEq for Builtin {
    fn eq(&self, other: &Self) -> bool {
        (self.function.name, self.function.family) == (other.function.name, other.function.family)
    }
}

impl Eq for Builtin {}

impl Hash for Builtin {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.function.name.hash(state);
    }
}

impl ScalarUDFImpl for Builtin {
    fn name(&self) -> &str {
        self.function.name
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        Ok(self.typed(types)?.0)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(self.typed(types)?.1)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = !args.args.is_empty() && args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let rows = if is_constant { 1 } else { args.number_rows };
        let call = Call {
            name: self.function.name,
            result_bytes: Cell::new(0),
            args: &args.args,
            rows,
            return_type: args.return_type(),
        };

        let values = (self.function.eval)(&call)?;
        debug_assert_eq!(values.len(), rows, "{} returned the wrong number of rows", self.function.name);

        if is_constant {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&values, 0)?))
        } else {
            Ok(ColumnarValue::Array(values))
        }
    }
}

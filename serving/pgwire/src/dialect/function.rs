//! A closure over columns as a function of the planner.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, ListArray, StringViewArray, StringViewBuilder};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{DataFusionError, plan_err};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDFImpl, Signature, TypeSignature, Volatility,
};

use crate::error::{Error, Result};
use crate::limits::ROW_BYTES_MAX;
use crate::values::types;

/// Identified by its name, as a query has one of each.
pub(crate) struct Function {
    /// It has the function's name.
    result: FieldRef,
    result_of: Option<fn(&[FieldRef]) -> Field>,
    signature: Signature,
    counts: RangeInclusive<usize>,
    body: Box<dyn Fn(&Input) -> Result<ArrayRef> + Send + Sync>,
}

pub(crate) struct Input {
    pub arrays: Vec<ArrayRef>,
    pub fields: Vec<FieldRef>,
    pub rows: usize,
}

impl Function {
    pub fn new(result: Field, volatility: Volatility, body: impl Fn(&Input) -> Result<ArrayRef> + Send + Sync + 'static) -> Self {
        let signature = Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], volatility);
        Self { result: Arc::new(result), result_of: None, signature, counts: 0..=usize::MAX, body: Box::new(body) }
    }

    /// Derives its result's type from the arguments instead.
    pub fn returning(self, result_of: fn(&[FieldRef]) -> Field) -> Self {
        Self { result_of: Some(result_of), ..self }
    }

    pub fn result(&self) -> &Field {
        &self.result
    }

    /// Turns a function of one text into one of an array of texts.
    pub fn for_elements(self, name: &str) -> Option<Self> {
        let result = types::field(name, &types::lookup(&types::of_field(&self.result))?.array);
        let list_type = result.data_type().clone();
        let body = move |input: &Input| {
            let (item, offsets, texts, nulls) = types::cast(&input.arrays[0], &list_type)?.as_list::<i32>().clone().into_parts();
            let texts = (self.body)(&Input { rows: texts.len(), arrays: vec![texts], fields: Vec::new() })?;
            Ok(Arc::new(ListArray::try_new(item, offsets, texts, nulls)?) as ArrayRef)
        };
        Some(Self::new(result, Volatility::Immutable, body).taking(1..=1))
    }

    /// Sets how many arguments it takes.
    pub fn taking(self, counts: RangeInclusive<usize>) -> Self {
        Self { counts, ..self }
    }
}

impl Input {
    pub fn texts(&self, at: usize) -> Result<StringViewArray> {
        Ok(types::cast(&self.arrays[at], &DataType::Utf8View)?.as_string_view().clone())
    }

    /// A text for each row; `write` returns `false` for NULL.
    pub fn build(&self, mut write: impl FnMut(usize, &mut String) -> Result<bool>) -> Result<ArrayRef> {
        let mut texts = StringViewBuilder::with_capacity(self.rows);
        let mut text = String::new();
        let mut bytes = 0;
        for row in 0..self.rows {
            text.clear();
            let has_value = write(row, &mut text)?;
            bytes += text.len();
            check_length(bytes)?;
            texts.append_option(has_value.then_some(&text));
        }

        Ok(Arc::new(texts.finish()))
    }
}

pub(super) fn check_length(bytes: usize) -> Result<()> {
    let long = || Error::limit(format!("a function's result is longer than {ROW_BYTES_MAX} bytes"), "compute smaller values");
    (bytes <= ROW_BYTES_MAX).then_some(()).ok_or_else(long)
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        self.result.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> std::result::Result<DataType, DataFusionError> {
        Ok(self.result.data_type().clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> std::result::Result<FieldRef, DataFusionError> {
        if !self.counts.contains(&call.arg_fields.len()) {
            return plan_err!("{} cannot take {} arguments", self.name(), call.arg_fields.len());
        }
        // Without the mark of its type, which all rows of VALUES would have to share.
        let plain = || Field::new(self.name(), self.result.data_type().clone(), true);
        Ok(Arc::new(self.result_of.map_or_else(plain, |result_of| result_of(call.arg_fields))))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> std::result::Result<ColumnarValue, DataFusionError> {
        // As views, the copies of a constant text share its bytes.
        let repeated = |value: &ColumnarValue| match value.data_type().is_string() {
            true => value.cast_to(&DataType::Utf8View, None)?.to_array(call.number_rows),
            false => value.to_array(call.number_rows),
        };
        let arrays = call.args.iter().map(repeated).collect::<std::result::Result<_, _>>()?;
        let result = (self.body)(&Input { arrays, fields: call.arg_fields, rows: call.number_rows });
        let result = result.and_then(|array| types::cast(&array, call.return_field.data_type()));
        result.map(ColumnarValue::Array).map_err(|error| DataFusionError::External(Box::new(error.diagnostic)))
    }
}

impl fmt::Debug for Function {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}

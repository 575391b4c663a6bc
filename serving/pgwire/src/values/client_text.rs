//! Casts to text, with the output that the value itself would have.

use arrow::array::{ArrayRef, AsArray, StringViewArray, StringViewBuilder};
use tiderace_base::error::Code;

use super::encode::{Encoder, Style};
use super::types;
use crate::error::{Error, Result};

pub(crate) fn texts(values: &ArrayRef, style: Style) -> Result<StringViewArray> {
    if let Some(texts) = values.as_string_view_opt() {
        return Ok(texts.clone());
    }

    let mut encoder = Encoder::new(values, &types::of_data_type(values.data_type()), false, style)?;
    let mut texts = StringViewBuilder::with_capacity(values.len());
    let mut text = Vec::new();
    for row in 0..values.len() {
        if encoder.is_null(row) {
            texts.append_null();
            continue;
        }
        text.clear();
        (encoder.write)(row, &mut text)
            .map_err(|error| Error::new(Code::InvalidCast, format!("cannot write a value as text: {error}")))?;
        texts.append_value(String::from_utf8_lossy(&text));
    }

    Ok(texts.finish())
}

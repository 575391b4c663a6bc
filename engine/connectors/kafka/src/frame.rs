//! A sequence of optional byte strings, each prefixed by a four-byte little-endian length (all ones if absent).

/// The headers in which Confluent's serializers may name the schemas of a record's key and value.
pub const SCHEMA_HEADERS: [&str; 2] = ["__key_schema_id", "__value_schema_id"];

#[inline]
pub fn push(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    out.extend_from_slice(&bytes.map_or(u32::MAX, |bytes| bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes.unwrap_or_default());
}

/// The next string; the outer `None` at the end.
pub fn take<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match u32::from_le_bytes(take_array(rest)?) {
        u32::MAX => Some(None),
        length => rest.split_off(..length as usize).map(Some),
    }
}

pub fn take_array<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

/// Headers: alternating names and values.
pub fn headers(mut rest: &[u8]) -> impl Iterator<Item = (std::borrow::Cow<'_, str>, Option<&[u8]>)> {
    std::iter::from_fn(move || Some((String::from_utf8_lossy(take(&mut rest)?.unwrap_or_default()), take(&mut rest)?)))
}

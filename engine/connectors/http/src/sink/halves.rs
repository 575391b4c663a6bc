//! Splits a batch that the receiver has refused. The halves depend only on the batch, so a repeat has the same idempotency keys.

use serde_json::value::RawValue;
use twox_hash::XxHash3_64;
use uuid::Builder;

use super::message::Message;
use super::settings::JSON;

/// `None` for a single row, and for a body whose rows can't be told apart.
pub(super) fn halves(batch: &Message) -> Option<[Message; 2]> {
    let is_json = batch.media_type == JSON;
    let rows = if is_json { elements(&batch.body)? } else { lines(&batch.body) };
    if batch.rows < 2 || rows.len() as u64 != batch.rows {
        return None;
    }

    let (first, second) = rows.split_at(rows.len() / 2);
    Some([(0, first), (1, second)].map(|(number, rows)| {
        let body = if is_json { [b"[", &rows.join(&b',')[..], b"]"].concat() } else { rows.concat() };
        Message {
            idempotency_key: derived_key(&batch.idempotency_key, number),
            lane: batch.lane,
            rows: rows.len() as u64,
            media_type: batch.media_type.clone(),
            values: batch.values.clone(),
            body: body.into(),
        }
    }))
}

/// The row of a message that has one, without the punctuation of a batch.
pub(super) fn only_row(message: &Message, is_batch: bool) -> &[u8] {
    let body = &message.body[..];
    let row = if message.media_type == JSON { elements(body).and_then(|mut rows| rows.pop()) } else { body.strip_suffix(b"\n") };
    row.filter(|_| is_batch).unwrap_or(body)
}

/// A UUID like the batch's own key.
fn derived_key(key: &str, half: u64) -> String {
    let [high, low] = [2 * half, 2 * half + 1].map(|seed| u128::from(XxHash3_64::oneshot_with_seed(seed, key.as_bytes())));
    Builder::from_random_bytes((high << 64 | low).to_le_bytes()).into_uuid().to_string()
}

fn elements(array: &[u8]) -> Option<Vec<&[u8]>> {
    let elements: Vec<&RawValue> = serde_json::from_slice(array).ok()?;
    Some(elements.into_iter().map(|element| element.get().as_bytes()).collect())
}

/// The records of CSV, with their line ends.
fn lines(text: &[u8]) -> Vec<&[u8]> {
    let mut is_quoted = false;
    let mut start = 0;
    let mut lines = Vec::new();
    for (at, byte) in text.iter().enumerate() {
        is_quoted ^= *byte == b'"';
        if *byte == b'\n' && !is_quoted {
            lines.push(&text[start..=at]);
            start = at + 1;
        }
    }
    lines
}

//! Stable hash functions.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Builder};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA384, SHA512, digest};
use ring::hmac;
use sha2::Digest as _;

use super::encodings::write_hex;
use crate::call::{Call, Function, error_with_hint, is_text};
use crate::error::Code;
use crate::properties::Properties;
use crate::rows::{BOOLEAN, BYTES, INTEGER, TEXT, takes};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function {
        name: "xxh3",
        aliases: &["xxhash64"],
        family: "hashing",
        signature: "xxh3(text)",
        doc: "The 64-bit XXH3 hash of a string's bytes, with seed 0, as a BIGINT.",
        properties: Properties::PLAIN,
        types: |types| match types {
            [a] if is_text(a) => Some((vec![DataType::Utf8View], DataType::Int64)),
            _ => None,
        },
        eval: xxh3,
    },
    Function {
        name: "sha1",
        aliases: &[],
        family: "hashing",
        signature: "sha1(text)",
        doc: "The SHA-1 hash of a string, in hexadecimal digits.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT], 0, TEXT),
        eval: sha1,
    },
    Function {
        name: "sha2",
        aliases: &[],
        family: "hashing",
        signature: "sha2(text, bits)",
        doc: "The SHA-2 hash of a string with 224, 256, 384 or 512 bits, in hexadecimal digits.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, INTEGER], 0, TEXT),
        eval: sha2,
    },
    Function {
        name: "hmac",
        aliases: &[],
        family: "hashing",
        signature: "hmac(text or bytes, key, algorithm)",
        doc: "The HMAC of a value as BYTES, with 'sha1', 'sha256', 'sha384' or 'sha512'.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[text_or_bytes(types.first()?), text_or_bytes(types.get(1)?), TEXT], 0, BYTES),
        eval: keyed_hash,
    },
    Function {
        name: "constant_time_eq",
        aliases: &[],
        family: "hashing",
        signature: "constant_time_eq(a, b)",
        doc: "Whether two strings or two BYTES are equal. The time that it takes doesn't show where they differ.",
        properties: Properties::PLAIN,
        types: |types| takes(types, &[TEXT, TEXT], 0, BOOLEAN).or_else(|| takes(types, &[BYTES, BYTES], 0, BOOLEAN)),
        eval: constant_time_eq,
    },
];

fn text_or_bytes(given: &DataType) -> DataType {
    if is_text(given) { TEXT } else { BYTES }
}

fn keyed_hash(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_bytes(&mut |row, out| {
        let algorithms = [
            ("sha1", hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
            ("sha256", hmac::HMAC_SHA256),
            ("sha384", hmac::HMAC_SHA384),
            ("sha512", hmac::HMAC_SHA512),
        ];

        // The message doesn't repeat the argument, which may be a key in the wrong place.
        let Some((_, algorithm)) = algorithms.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(row.text(2))) else {
            let hint = "use 'sha1', 'sha256', 'sha384' or 'sha512'";
            return Err(error_with_hint(Code::InvalidArgument, "hmac: unsupported algorithm".to_owned(), hint));
        };

        out.extend_from_slice(hmac::sign(&hmac::Key::new(algorithm, row.bytes(1)), row.bytes(0)).as_ref());
        Ok(true)
    })
}

/// `ring` compares in constant time only to verify an HMAC.
fn constant_time_eq(call: &Call<'_>) -> Result<ArrayRef> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &[]);
    call.map_to_boolean(None, &mut |row| Ok(hmac::verify(&key, row.bytes(0), hmac::sign(&key, row.bytes(1)).as_ref()).is_ok()))
}

fn sha1(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        write_hex(digest(&SHA1_FOR_LEGACY_USE_ONLY, row.bytes(0)).as_ref(), out);
        Ok(true)
    })
}

fn sha2(call: &Call<'_>) -> Result<ArrayRef> {
    call.map_to_text(&mut |row, out| {
        match row.integer(1) {
            224 => write_hex(&sha2::Sha224::digest(row.bytes(0)), out),
            256 => write_hex(digest(&SHA256, row.bytes(0)).as_ref(), out),
            384 => write_hex(digest(&SHA384, row.bytes(0)).as_ref(), out),
            512 => write_hex(digest(&SHA512, row.bytes(0)).as_ref(), out),
            bits => {
                let message = format!("sha2: unsupported length {bits}");
                return Err(error_with_hint(Code::InvalidArgument, message, "use 224, 256, 384 or 512"));
            }
        }

        Ok(true)
    })
}

fn xxh3(call: &Call<'_>) -> Result<ArrayRef> {
    let text = call.text(0)?;
    let mut out = Int64Builder::with_capacity(call.rows);
    for row in 0..call.rows {
        out.append_option(text.get(row).map(|text| twox_hash::XxHash3_64::oneshot(text.as_bytes()).cast_signed()));
    }
    Ok(Arc::new(out.finish()))
}

//! Receives and decompresses a body, within limits on size, memory and time.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, StatusCode, header};
use flate2::read::MultiGzDecoder;
use http_body_util::BodyExt;
use tiderace_access::HttpError;
use tiderace_base::error::Code;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::errors::{bad_body, busy, error, too_large};
use crate::record::BODY_BYTES_MAX;

const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);
const DISCARD_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;

/// Returns the body, and its share of `budget`. Only bytes that have arrived count, so a silent client takes none.
pub(super) async fn receive(body: &mut Body, budget: &Arc<Semaphore>) -> Result<(Vec<u8>, OwnedSemaphorePermit), HttpError> {
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let reserve = |bytes: usize| {
        budget.clone().try_acquire_many_owned(bytes as u32).map_err(|_| busy("too many large requests are in progress"))
    };
    let collect = async {
        let (mut bytes, mut reserved) = (Vec::new(), reserve(0)?);
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| bad_body("the body is incomplete", Code::BadRecord))?;
            let Some(data) = frame.data_ref() else { continue };
            if bytes.len() + data.len() > BODY_BYTES_MAX {
                return Err(too_large());
            }
            reserved.merge(reserve(data.len())?);
            bytes.extend_from_slice(data);
        }
        Ok((bytes, reserved))
    };
    timeout(RECEIVE_TIMEOUT, collect).await.unwrap_or_else(|_| {
        let message = format!("the body did not arrive within {} seconds", RECEIVE_TIMEOUT.as_secs());
        Err(error(StatusCode::REQUEST_TIMEOUT, Code::ClientLimit, message, "send smaller requests"))
    })
}

/// Reads the rest of a refused body. A client that is still sending would otherwise see a reset instead of the response.
pub(super) async fn discard(mut body: Body) {
    let mut bytes = 0;
    let read = async {
        while bytes < DISCARD_BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            bytes += frame.data_ref().map_or(0, bytes::Bytes::len);
        }
    };
    timeout(DISCARD_TIMEOUT, read).await.unwrap_or_default();
}

pub(super) fn decompress(headers: &HeaderMap, sent: Vec<u8>) -> Result<Vec<u8>, HttpError> {
    match headers.get(header::CONTENT_ENCODING).map(|name| name.as_bytes().to_ascii_lowercase()).as_deref() {
        None | Some(b"identity") => Ok(sent),
        Some(b"gzip" | b"x-gzip") => {
            let mut body = Vec::new();
            let read = MultiGzDecoder::new(&sent[..]).take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut body);
            read.map_err(|reason| bad_body(format!("the body is not valid gzip: {reason}"), Code::BadRecord))?;
            if body.len() > BODY_BYTES_MAX { Err(too_large()) } else { Ok(body) }
        }
        Some(_) => Err(error(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Code::BadRecord,
            "unsupported Content-Encoding",
            "use gzip or no compression",
        )),
    }
}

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
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::errors::{bad_body, busy, error, too_large};
use crate::record::BODY_BYTES_MAX;

const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// An upload that takes longer is refused when another needs its memory.
const SLOW_UPLOAD: Duration = Duration::from_secs(1);
/// How often an upload asks for memory. That outlasts those which began before it.
const DEMANDS_MAX: usize = 6;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);
const DISCARD_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;

/// The memory for the bodies of one table. Anyone may send one, since a signature is verified only at its end.
pub(crate) struct BodyBudget {
    bytes: Arc<Semaphore>,
    /// Tells slow uploads to give up their share.
    shortage: Notify,
}

impl BodyBudget {
    pub fn new(bytes: usize) -> Self {
        Self { bytes: Arc::new(Semaphore::new(bytes)), shortage: Notify::new() }
    }

    async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, HttpError> {
        let demand = async {
            for _ in 0..DEMANDS_MAX {
                self.shortage.notify_waiters();
                sleep(SLOW_UPLOAD / 4).await;
            }
        };

        let reserved = tokio::select! {
            biased;
            reserved = self.bytes.clone().acquire_many_owned(bytes as u32) => reserved.ok(),
            () = demand => None,
        };
        reserved.ok_or_else(too_many)
    }
}

fn too_many() -> HttpError {
    busy("too many large requests are in progress")
}

/// Returns the body, and its share of `budget`. Only bytes that have arrived count, so a silent client takes none.
pub(super) async fn receive(body: &mut Body, budget: &BodyBudget) -> Result<(Vec<u8>, OwnedSemaphorePermit), HttpError> {
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }

    let slow_at = Instant::now() + SLOW_UPLOAD;
    let give_way = || async {
        sleep_until(slow_at).await;
        budget.shortage.notified().await;
    };

    let collect = async {
        let mut bytes = Vec::new();
        let mut reserved = budget.reserve(0).await?;
        loop {
            // Only an upload that waits for its client gives way, not one that waits for memory.
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame,
                () = give_way() => return Err(too_many()),
            };

            let Some(frame) = frame else { break };
            let frame = frame.map_err(|_| bad_body("the body is incomplete", Code::BadRecord))?;
            let Some(data) = frame.data_ref() else { continue };
            if bytes.len() + data.len() > BODY_BYTES_MAX {
                return Err(too_large());
            }

            reserved.merge(budget.reserve(data.len()).await?);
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use futures::{StreamExt, stream};

    use super::*;

    #[tokio::test]
    async fn a_stalled_upload_gives_its_memory_to_a_complete_one() {
        let budget = BodyBudget::new(10);
        let mut stalled = Body::from_stream(stream::iter([std::io::Result::Ok("12345678")]).chain(stream::pending()));
        let mut whole = Body::from("1234");
        let (stalled, whole) = tokio::join!(receive(&mut stalled, &budget), receive(&mut whole, &budget));
        assert!(stalled.is_err());
        assert_eq!(whole.ok().unwrap().0, b"1234");
    }
}

//! Keeps a client supplied with OAUTHBEARER tokens. The rdkafka crate's callback for this can't set SASL extensions.

use std::sync::{Arc, Weak};
use std::time::Duration;

use rdkafka::ClientContext;

use super::Login;
use crate::error::Result;
use crate::{ffi, internal, lock};

/// A token is renewed after this share of its lifetime, as in Java's client.
const RENEWAL_PERCENT: i64 = 80;
const RETRY_MS: i64 = 5_000;
/// How often the thread checks whether the client still exists, and the shortest time between two tokens.
const STEP: Duration = Duration::from_secs(1);

/// Starts a thread that ends with the client. Does nothing if the login uses no tokens.
pub fn start<C: Send + Sync + 'static, X: ClientContext + 'static>(
    login: Arc<Login>,
    client: Weak<C>,
    inner: fn(&C) -> &rdkafka::client::Client<X>,
) -> Result<()> {
    let Some(tokens) = login.tokens.clone() else { return Ok(()) };
    let now_ms = || chrono::Utc::now().timestamp_millis();
    let renew = move || {
        loop {
            let token = tokens.fetch();
            let Some(alive) = client.upgrade() else { return };
            if let Ok(token) = &token {
                *lock(&login.token) = Some(token.value.clone());
            }

            let set = token.and_then(|token| ffi::set_token(inner(&alive), &token, &login.extensions).map(|()| token.expires_ms));
            let pause_ms = set.map_or_else(
                |reason| {
                    ffi::set_token_failure(inner(&alive), &reason);
                    RETRY_MS
                },
                |expires_ms| (expires_ms - now_ms()) / 100 * RENEWAL_PERCENT,
            );

            drop(alive);
            let due_ms = now_ms().saturating_add(pause_ms);
            loop {
                std::thread::sleep(STEP);
                if client.strong_count() == 0 {
                    return;
                }
                if now_ms() + STEP.as_millis() as i64 > due_ms {
                    break;
                }
            }
        }
    };
    std::thread::Builder::new().name("kafka-tokens".to_owned()).spawn(renew).map(drop).map_err(internal)
}

//! Checks that Redis will keep what the sink writes.

use std::time::Duration;

use redis::Value;

use super::settings::Settings;
use crate::client::{Attempt, Connection, Fault, text};

/// After this long, missing replicas are reported and the wait is retried.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(1);

/// Fails if the server may evict the table's keys, which the commit record wouldn't show. Returns `false` if it doesn't tell.
pub(super) fn check_eviction(connection: &mut Connection, settings: &Settings) -> Attempt<bool> {
    if settings.allows_loss {
        return Ok(true);
    }

    let reply = connection.call_optional(&["INFO", "memory"])?.unwrap_or_default();
    let field = |name: &str| text(&reply)?.lines().find_map(|line| line.strip_prefix(name));
    let Some(policy) = field("maxmemory_policy:") else { return Ok(false) };

    let evicts = policy.starts_with("allkeys") || policy.starts_with("volatile") && settings.ttl_ms.is_some();
    if evicts && field("maxmemory:") != Some("0") {
        return Err(Fault::refused(
            format!("its maxmemory-policy {policy} may evict the table's keys"),
            "set maxmemory-policy to noeviction; or set 'sink.allow-data-loss' = 'true' if the keys are a cache",
        ));
    }

    Ok(true)
}

/// Waits until enough replicas have this connection's writes.
pub(super) fn await_replicas(connection: &mut Connection, settings: &Settings) -> Attempt<()> {
    let required = settings.replicas_min;
    let timeout = REPLICA_WAIT_MAX.min(settings.server.timeout / 2);
    if required == 0 {
        return Ok(());
    }

    match connection.call(&["WAIT", &required.to_string(), &timeout.as_millis().to_string()])? {
        Value::Int(count) if u64::try_from(count).is_ok_and(|count| count >= required) => Ok(()),
        Value::Int(count) => Err(Fault::Unavailable(format!("{count} of {required} replicas have acknowledged the rows"))),
        _ => Err(Fault::protocol()),
    }
}

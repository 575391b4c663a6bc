//! Refuses to start from a state that is older than the keys' updates: a replay doesn't rewrite a key whose changes cancel out.

use redis::Value;
use tiderace_connect::connect::JobRun;

use super::markers::read_stamp;
use super::settings::Settings;
use crate::client::{Attempt, Connection, Fault, array, text};
use crate::key::RESERVED_PREFIX;

/// The search for a table's keys gives up after this many steps of this many keys.
const SCAN_STEPS_MAX: usize = 10_000;
const SCAN_COUNT: &str = "2000";

pub(super) fn check(connection: &mut Connection, settings: &Settings, run: &JobRun) -> Attempt<()> {
    let Some(history) = run.write_history().filter(|_| settings.is_fenced) else { return Ok(()) };
    let target = settings.layout.target();
    let mut is_stamped = false;
    for job in history.jobs() {
        if let Some(stamp) = read_stamp(connection, &settings.stamp_key(job))? {
            history.check(job, stamp, &target)?;
            is_stamped = true;
        }
    }

    if is_stamped || !history.is_set_back() {
        return Ok(());
    }

    if run.has_updates() && may_have_keys(connection, &settings.layout.prefix)? {
        history.check_unstamped(&target)?;
    }
    tracing::warn!(sink = settings.name, "{target} has no record of this job, and only gets the rows that change from now on");
    Ok(())
}

fn may_have_keys(connection: &mut Connection, prefix: &str) -> Attempt<bool> {
    let pattern = super::stale_keys::pattern(prefix);
    let mut cursor = "0".to_owned();
    for _ in 0..SCAN_STEPS_MAX {
        let Some(reply) = connection.call_optional(&["SCAN", &cursor, "MATCH", &pattern, "COUNT", SCAN_COUNT])? else { break };
        let reply = array(reply)?;
        let [next, Value::Array(keys)] = &reply[..] else { return Err(Fault::protocol()) };
        if keys.iter().any(|key| text(key).is_none_or(|key| !key.starts_with(RESERVED_PREFIX))) {
            break;
        }
        text(next).ok_or_else(Fault::protocol)?.clone_into(&mut cursor);
        if cursor == "0" {
            return Ok(false);
        }
    }

    Ok(true)
}

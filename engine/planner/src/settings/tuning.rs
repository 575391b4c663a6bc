//! The settings that make up a job's [`Tuning`].

use std::collections::BTreeMap;
use std::time::Duration;

use crate::connect::parse_duration;
use crate::runtime::Tuning;

pub(crate) const PIN: &str = "engine.pin";
pub(crate) const SPIN: &str = "engine.spin";
pub(crate) const RESET_TIME: &str = "checkpoint.reset-time";
/// As long as the longest tick, so a core with this value never sleeps.
const SPIN_MAX: Duration = Duration::from_secs(10);

/// The tuning that a manifest's `config` asks for. Its values have been checked.
pub(crate) fn configured(config: &BTreeMap<String, String>) -> Tuning {
    let mut tuning = Tuning::default();
    for (key, value) in config {
        set(&mut tuning, key, value);
    }
    tuning
}

/// Applies a checked setting, if it is one of these.
pub(crate) fn set(tuning: &mut Tuning, key: &str, value: &str) {
    match key.to_ascii_lowercase().as_str() {
        "engine.mode" => tuning.prefers_latency = value.eq_ignore_ascii_case("latency"),
        PIN => tuning.always_pins = value.eq_ignore_ascii_case("always"),
        SPIN => tuning.spin = parse_spin(value),
        RESET_TIME => tuning.reset_time_s = value.trim().parse().ok(),
        _ => {}
    }
}

pub(crate) fn parse_spin(value: &str) -> Option<Duration> {
    if value.trim() == "0" { Some(Duration::ZERO) } else { parse_duration(value).filter(|spin| *spin <= SPIN_MAX) }
}

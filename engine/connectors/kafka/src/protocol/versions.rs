//! The versions of requests that both sides know.

use std::ops::RangeInclusive;

use kafka_protocol::messages::ApiKey;
use kafka_protocol::messages::api_versions_response::ApiVersion;

use super::Failure;

pub const FETCH_IN_SESSIONS: i16 = 7;
pub const FETCH_THROTTLED_BY_CLIENT: i16 = 8;
/// From here on, a fetch of a recreated topic fails.
pub const FETCH_BY_ID: i16 = 13;
/// Earlier versions may have stale leader epochs during a reassignment.
pub const METADATA_WITH_EPOCHS: i16 = 9;
pub const METADATA_WITH_IDS: i16 = 10;

/// The first has record batches and transactions.
const FETCH: RangeInclusive<i16> = 4..=FETCH_BY_ID;
/// The first can ask for a topic without creating it.
const METADATA: RangeInclusive<i16> = 4..=12;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    pub fetch: i16,
    pub metadata: i16,
}

impl Versions {
    pub fn agree(offered: &[ApiVersion]) -> Result<Self, Failure> {
        Ok(Self { fetch: newest(offered, ApiKey::Fetch, FETCH)?, metadata: newest(offered, ApiKey::Metadata, METADATA)? })
    }
}

/// The newest of the versions `known` that the broker offers.
pub fn newest(offered: &[ApiVersion], key: ApiKey, known: RangeInclusive<i16>) -> Result<i16, Failure> {
    let is_offered = |version: &i16| {
        offered.iter().any(|api| api.api_key == key as i16 && (api.min_version..=api.max_version).contains(version))
    };

    known.clone().rev().find(is_offered).ok_or_else(|| {
        Failure::Unsupported(format!(
            "the broker supports none of the versions {} to {} of {key:?} requests",
            known.start(),
            known.end()
        ))
    })
}

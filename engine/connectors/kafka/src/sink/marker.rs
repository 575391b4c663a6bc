//! The marker that each transaction writes as the offset of a group without members, to record what was sent.

use rdkafka::Offset;
use serde::{Deserialize, Serialize};

const LAYOUT: &str = "tiderace-1";

/// The version is the offset, the rest its metadata.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The last checkpoint of which rows were sent.
    pub version: u64,
    /// The process that wrote it.
    pub owner: u64,
    /// The hash of that checkpoint's pieces: a copy of the directory produces different pieces under the same version.
    pub pieces: u64,
    /// How many of their records were sent.
    pub records: u64,
}

impl Marker {
    pub fn metadata(&self) -> String {
        format!("{LAYOUT} {} {} {}", self.owner, self.pieces, self.records)
    }

    pub fn parse(offset: Offset, metadata: &str) -> Option<Self> {
        let Offset::Offset(version) = offset else { return None };
        let mut numbers = metadata.strip_prefix(LAYOUT)?.strip_prefix(' ')?.split(' ').map(|number| number.parse().ok());
        Some(Self { version: version as u64, owner: numbers.next()??, pieces: numbers.next()??, records: numbers.next()?? })
    }

    pub fn is_of_same_pieces(&self, other: &Self) -> bool {
        (self.version, self.pieces) == (other.version, other.pieces)
    }
}

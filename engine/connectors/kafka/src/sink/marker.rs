//! The marker that each transaction writes as the offset of a group without members, to record what was sent.

use rdkafka::Offset;
use serde::{Deserialize, Serialize};

const LAYOUT: &str = "tiderace-1";

/// The version is the offset, the rest its metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The last checkpoint of which rows were sent.
    pub version: u64,
    /// The process that wrote it.
    pub owner: u64,
    /// The hash of that checkpoint's pieces: a copy of the directory produces different pieces under the same version.
    pub pieces: u64,
    /// How many of their records were sent.
    pub records: u64,
    /// The run of the job that wrote it; 0 for a job in one process.
    #[serde(default)]
    pub run: u64,
}

impl Marker {
    pub fn metadata(&self) -> String {
        // The run comes last, where earlier releases ignore it.
        format!("{LAYOUT} {} {} {} {}", self.owner, self.pieces, self.records, self.run)
    }

    pub fn parse(offset: Offset, metadata: &str) -> Option<Self> {
        let Offset::Offset(version) = offset else { return None };
        let mut numbers = metadata.strip_prefix(LAYOUT)?.strip_prefix(' ')?.split(' ').map(|number| number.parse().ok());
        let owner = numbers.next()??;
        let pieces = numbers.next()??;
        let records = numbers.next()??;
        Some(Self { version: version as u64, owner, pieces, records, run: numbers.next().unwrap_or(Some(0))? })
    }

    pub fn is_of_same_pieces(&self, other: &Self) -> bool {
        (self.version, self.pieces) == (other.version, other.pieces)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_without_a_run_stay_readable() {
        let old = Marker { version: 7, owner: 1, pieces: 2, records: 3, run: 0 };
        assert_eq!(Marker::parse(Offset::Offset(7), "tiderace-1 1 2 3"), Some(old));
        assert_eq!(serde_json::from_str(r#"{"version":7,"owner":1,"pieces":2,"records":3}"#).ok(), Some(old));
        let new = Marker { run: 4, ..old };
        assert_eq!(new.metadata(), "tiderace-1 1 2 3 4");
        assert_eq!(Marker::parse(Offset::Offset(7), &new.metadata()), Some(new));
    }
}

//! Tells, while all workers are there, whether this one could take on the state of a lost one.
//!
//! It takes that state to be as large as its own. The worker with the most state then finds whatever another would.

use tiderace_base::sync::lock;
use tiderace_runtime::runtime::RunOptions;

use super::spill::DIRECTORY_FACTOR;
use super::{Group, Member};
use crate::copies::{Space, Tables};

/// State above this percentage of its share of the memory is expected to spill, as rows need some too.
const IN_MEMORY_PERCENT: u64 = 90;
/// What a core that spills needs besides its indexes.
const CORE_BYTES_MIN: u64 = 4 << 20;
/// A checkpoint folder grows to about this many times its tables.
const FOLDER_FACTOR: u64 = 3;

/// What a worker would lack after the loss of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Memory for a takeover, even one that spills.
    Memory,
    /// Room on its volume for a takeover.
    Volume,
    /// Room on its volume to replace the lost worker's copies. The job would go on.
    Copies,
}

/// One worker's state, and what it would have beside a lost worker's.
#[derive(Clone, Copy)]
struct Sizes {
    /// Its memory then.
    share_bytes: u64,
    cores: u64,
    /// Its memory now; `None` if the job has a state directory.
    memory_bytes: Option<u64>,
    tables: Tables,
    /// The checkpoints that a takeover downloads.
    download_bytes: u64,
    /// A copy that this worker may get after the loss.
    copy_bytes: u64,
}

impl Shortage {
    pub const ALL: [Self; 3] = [Self::Memory, Self::Volume, Self::Copies];

    /// Its label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Volume => "volume",
            Self::Copies => "copies",
        }
    }

    /// Says what worker `ordinal` lacks, and what to do.
    pub fn message(self, ordinal: usize) -> String {
        let text = match self {
            Self::Memory => "has too little memory to take over from a lost worker, even if it spills: add memory or workers",
            Self::Volume => "has too little room on its volume to take over from a lost worker: enlarge the volumes",
            Self::Copies => "would have no room on its volume to replace the copies of a lost worker: enlarge the volumes",
        };
        format!("worker {ordinal} {text}")
    }
}

impl Sizes {
    /// `has_room` tells whether so many bytes more fit on the volume.
    fn shortage(self, has_room: impl Fn(u64) -> bool) -> Option<Shortage> {
        let stays_in_memory = self.memory_bytes.is_some_and(|bytes| bytes <= self.share_bytes / 100 * IN_MEMORY_PERCENT);
        if !stays_in_memory && self.tables.index_bytes + self.cores * CORE_BYTES_MIN > self.share_bytes {
            return Some(Shortage::Memory);
        }

        // Both workers spill.
        let spilled_bytes = self.memory_bytes.filter(|_| !stays_in_memory).map_or(0, |bytes| 2 * bytes * DIRECTORY_FACTOR);
        let takeover_bytes = spilled_bytes + self.download_bytes;
        if takeover_bytes > 0 && !has_room(takeover_bytes) {
            return Some(Shortage::Volume);
        }

        (self.copy_bytes > 0 && !has_room(takeover_bytes + self.copy_bytes)).then_some(Shortage::Copies)
    }
}

impl Group {
    /// What this worker would lack after the loss of another. It is not updated while one is lost.
    pub fn shortage(&self) -> Option<Shortage> {
        *lock(&self.shortage)
    }
}

pub(super) fn update(member: &Member<'_>, options: &RunOptions) {
    let group = member.group;
    let (Some(failover), Some(checkpoints)) = (&member.failover, &options.checkpoints) else { return };
    let leases = group.leases();
    if leases.of(group.ordinal).is_none() || group.has_state_of_others(&leases) || group.has_spilled() {
        return;
    }

    // Worker 0 has set the memory for clients aside already.
    let serving_bytes = if group.ordinal == 0 { 0 } else { failover.serving_bytes };
    let tables = Tables::of(&checkpoints.directory);
    let copies = group.copies();
    let sizes = Sizes {
        share_bytes: options.memory_bytes.saturating_sub(serving_bytes) as u64 / 2,
        cores: options.cores as u64,
        memory_bytes: options.state_directory.is_none().then(|| group.state_bytes_of(group.ordinal) as u64),
        tables,
        download_bytes: if copies.is_some() { 0 } else { tables.bytes * FOLDER_FACTOR },
        copy_bytes: copies.filter(|copies| copies.wanted() < group.workers).map_or(0, |copies| copies.peak_bytes(group.ordinal)),
    };

    let has_room = |bytes| match copies {
        Some(copies) => copies.has_room_at_peak(bytes),
        None => Space::of(failover.work).is_none_or(|space| space.has_room_for(bytes)),
    };

    // The job's own state directory may be on another volume, and may have the lost worker's state already.
    let directory = options.state_directory.as_deref().filter(|_| group.standby_bytes() == 0);
    let is_directory_small =
        directory.and_then(Space::of).is_some_and(|space| !space.has_room_for(tables.bytes * DIRECTORY_FACTOR));
    let shortage = match sizes.shortage(has_room) {
        None | Some(Shortage::Copies) if is_directory_small => Some(Shortage::Volume),
        shortage => shortage,
    };

    let before = std::mem::replace(&mut *lock(&group.shortage), shortage);
    if let Some(shortage) = shortage.filter(|shortage| Some(*shortage) != before) {
        tracing::warn!("{}", shortage.message(group.ordinal));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_takeover_needs_memory_or_room_to_spill_and_then_room_for_copies() {
        let shortage = |memory_mib: Option<u64>, index_mib: u64, free_mib: u64| {
            let sizes = Sizes {
                share_bytes: 100 * MIB,
                cores: 1,
                memory_bytes: memory_mib.map(|mib| mib * MIB),
                tables: Tables { index_bytes: index_mib * MIB, ..Tables::default() },
                download_bytes: 0,
                copy_bytes: 200 * MIB,
            };
            sizes.shortage(|bytes| bytes <= free_mib * MIB)
        };

        assert_eq!(shortage(Some(80), 30, 200), None);
        assert_eq!(shortage(Some(80), 30, 100), Some(Shortage::Copies));
        assert_eq!(shortage(Some(110), 40, 700), None);
        assert_eq!(shortage(Some(110), 40, 500), Some(Shortage::Copies));
        assert_eq!(shortage(Some(110), 40, 300), Some(Shortage::Volume));
        assert_eq!(shortage(Some(180), 98, 9000), Some(Shortage::Memory));
        assert_eq!(shortage(None, 98, 9000), Some(Shortage::Memory));
        assert_eq!(shortage(None, 40, 200), None);
    }
}

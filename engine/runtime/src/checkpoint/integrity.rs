//! Judges a file of a volume by its own checksums, for those who copy it without knowing its format.

use std::path::Path;

use tiderace_storage::inspect::intact_segment_bytes;

use super::directory::{JOB_FILE, UNDO_FOLDER};
use super::manifest::{checked_json, has_checksum};
use crate::checkpoint::undo;

/// How much of a log or a small file is intact; `None` if it is damaged. The rest may be a write that a crash has interrupted. A file
/// without checksums counts as whole, unless it should have one.
#[must_use]
pub fn intact_bytes(path: &Path, content: &[u8]) -> Option<usize> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if path.parent().is_some_and(|folder| folder.ends_with(UNDO_FOLDER)) {
        undo::intact_bytes(&name, content)
    } else if has_checksum(content) || always_has_checksum(&name) {
        checked_json(content).is_ok().then_some(content.len())
    } else {
        intact_segment_bytes(&name, content)
    }
}

/// Manifests, notes and the job's records. One without its checksum was emptied or overwritten.
fn always_has_checksum(name: &str) -> bool {
    name == JOB_FILE || name.ends_with(".json") && ["v0", "plan-0"].iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::super::manifest::{Form, encode};
    use super::*;

    #[test]
    fn any_flipped_bit_of_a_checksummed_file_is_damage() {
        let path = Path::new("checkpoints/job.json");
        let intact = encode(&["a", "job"], Form::Readable).unwrap();
        assert_eq!(intact_bytes(path, &intact), Some(intact.len()));

        for bit in 0..8 * intact.len() {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(intact_bytes(path, &damaged), None, "bit {bit}");
        }
    }

    #[test]
    fn an_emptied_or_zeroed_manifest_is_damage() {
        let path = Path::new("checkpoints/v00000000000000000007-core-1.json");
        assert_eq!(intact_bytes(path, &[]), None);
        assert_eq!(intact_bytes(path, &[0; 512]), None);
        assert_eq!(intact_bytes(Path::new("checkpoints/run-00000000000000000001"), &[]), Some(0));
    }
}

//! Judges a file of a volume by its own checksums, for those who copy it without knowing its format.

use std::path::Path;

use tiderace_storage::inspect::intact_segment_bytes;

use super::directory::UNDO_FOLDER;
use super::manifest::{checked_json, has_checksum};
use crate::cores::undo;

/// How much of a log or a small file is intact; `None` if it is damaged. The rest may be a write that a crash has interrupted. A file
/// without checksums counts as whole.
#[must_use]
pub fn intact_bytes(path: &Path, content: &[u8]) -> Option<usize> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if path.parent().is_some_and(|folder| folder.ends_with(UNDO_FOLDER)) {
        undo::intact_bytes(&name, content)
    } else if has_checksum(content) {
        checked_json(content).is_ok().then_some(content.len())
    } else {
        intact_segment_bytes(&name, content)
    }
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
}

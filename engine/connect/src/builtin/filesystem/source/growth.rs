//! Notices objects that grow after they were found, as Azure's files and append blobs can. Their new rows are not read.

use std::collections::{HashMap, VecDeque};
use std::path::Path;

use super::known::name_of;
use crate::builtin::filesystem::listing::FileInfo;

/// How many of the latest objects a core keeps comparing.
const OBJECTS_MAX: usize = 10_000;

/// A listing has the sizes of objects anyway. Local files would each cost a call in every scan.
#[derive(Default)]
pub(super) struct Growth {
    /// By the hash of a name.
    sizes: HashMap<u64, u64>,
    /// Oldest first.
    names: VecDeque<u64>,
}

impl Growth {
    /// The file will be read with its present size.
    pub fn follow(&mut self, file: &FileInfo) {
        if file.object.is_some() {
            self.remember(name_of(&file.path), file.size);
        }
    }

    fn remember(&mut self, name: u64, size: u64) {
        if self.names.len() == OBJECTS_MAX
            && let Some(oldest) = self.names.pop_front()
        {
            self.sizes.remove(&oldest);
        }
        self.names.push_back(name);
        self.sizes.insert(name, size);
    }

    pub fn follows(&self, path: &Path) -> bool {
        !self.sizes.is_empty() && self.sizes.contains_key(&name_of(path))
    }

    /// The size that a file was read with, if it has grown. Returns it once.
    pub fn take_grown(&mut self, file: &FileInfo) -> Option<u64> {
        let name = name_of(&file.path);
        self.sizes.get(&name).is_some_and(|size| *size < file.size).then(|| self.sizes.remove(&name)).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, size: u64) -> FileInfo {
        FileInfo { path: path.into(), size, modified_us: 0, changed_us: 0, identity: None, object: None }
    }

    #[test]
    fn growth_is_reported_once_and_only_for_the_latest_objects() {
        let mut growth = Growth::default();
        for number in 0..=OBJECTS_MAX {
            growth.remember(name_of(Path::new(&number.to_string())), 5);
        }

        assert!(!growth.follows(Path::new("0")));
        assert_eq!([5, 4, 9, 12].map(|size| growth.take_grown(&file("1", size))), [None, None, Some(5), None]);
    }
}

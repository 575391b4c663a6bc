//! Counts a table's keys by the first byte of their hashes, its *prefix*. A rescale then knows, without a pass over the records,
//! how many leave, and which of those that arrive cannot be there already.

/// The number of prefixes.
pub const HASH_PREFIXES: usize = 256;

/// The prefix of a hash.
#[inline(always)]
pub(super) fn prefix_of(hash: u64) -> usize {
    (hash >> 56) as usize
}

#[derive(Clone, Debug)]
pub(super) struct Prefixes {
    /// With the hidden keys.
    lens: [u32; HASH_PREFIXES],
    is_hidden: [bool; HASH_PREFIXES],
    hidden_len: usize,
}

impl Prefixes {
    pub(super) fn of(hashes: impl Iterator<Item = u64>) -> Box<Self> {
        let mut this = Box::new(Self { lens: [0; HASH_PREFIXES], is_hidden: [false; HASH_PREFIXES], hidden_len: 0 });
        for hash in hashes {
            this.add(hash);
        }
        this
    }

    /// What a table needs after it is cleared: its capture may still meet hidden records.
    pub(super) fn emptied(&self) -> Option<Box<Self>> {
        self.is_hidden.contains(&true).then(|| Box::new(Self { lens: [0; HASH_PREFIXES], hidden_len: 0, ..*self }))
    }

    #[inline(always)]
    pub(super) fn add(&mut self, hash: u64) {
        self.lens[prefix_of(hash)] += 1;
        self.hidden_len += usize::from(self.hides(hash));
    }

    #[inline(always)]
    pub(super) fn remove(&mut self, hash: u64) {
        self.lens[prefix_of(hash)] -= 1;
        self.hidden_len -= usize::from(self.hides(hash));
    }

    pub(super) fn lens(&self) -> [u32; HASH_PREFIXES] {
        self.lens
    }

    /// Replaces the hidden prefixes.
    pub(super) fn hide(&mut self, is_hidden: &[bool; HASH_PREFIXES]) {
        self.is_hidden = *is_hidden;
        self.hidden_len =
            self.lens.iter().zip(is_hidden).filter(|(_, is_hidden)| **is_hidden).map(|(len, _)| *len as usize).sum();
    }

    #[inline(always)]
    pub(super) fn hides(&self, hash: u64) -> bool {
        self.is_hidden[prefix_of(hash)]
    }

    #[inline(always)]
    pub(super) fn hidden_len(&self) -> usize {
        self.hidden_len
    }
}

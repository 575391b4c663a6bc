//! The idempotency keys that a table remembers.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use crate::record::{Key, Receipt};

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyLimits {
    pub retention_us: i64,
    pub count_max: usize,
}

pub(crate) struct Keys {
    limits: KeyLimits,
    receipts: BTreeMap<u64, Receipt>,
    sequences: HashMap<[u64; 2], u64>,
}

impl Keys {
    pub fn new(limits: KeyLimits) -> Self {
        Self { limits, receipts: BTreeMap::new(), sequences: HashMap::new() }
    }

    /// Remembers a request if it has a key. Recovery calls it in any order, and with repeats.
    pub fn insert(&mut self, receipt: Receipt) {
        let Some(key) = receipt.key else { return };
        let newest = self.sequences.entry(key.name).or_insert(receipt.sequence);
        if *newest <= receipt.sequence {
            self.receipts.remove(&std::mem::replace(newest, receipt.sequence));
            self.receipts.insert(receipt.sequence, receipt);
        }

        if self.receipts.len() > self.limits.count_max {
            self.forget_oldest();
        }
    }

    pub fn get(&mut self, key: Key, now_us: i64) -> Option<Receipt> {
        let expired_us = now_us.saturating_sub(self.limits.retention_us);
        while self.oldest().is_some_and(|oldest| oldest.time_us <= expired_us) {
            self.forget_oldest();
        }
        self.receipts.get(self.sequences.get(&key.name)?).copied()
    }

    pub fn oldest(&self) -> Option<&Receipt> {
        self.receipts.values().next()
    }

    pub fn within(&self, sequences: Range<u64>) -> Vec<Receipt> {
        self.receipts.range(sequences).map(|(_, receipt)| *receipt).collect()
    }

    pub fn forget(&mut self, sequences: &Range<u64>) {
        self.receipts.retain(|sequence, _| !sequences.contains(sequence));
        self.sequences.retain(|_, sequence| !sequences.contains(sequence));
    }

    fn forget_oldest(&mut self) {
        if let Some((_, Receipt { key: Some(key), .. })) = self.receipts.pop_first() {
            self.sequences.remove(&key.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_keys_are_kept_until_they_expire() {
        let key = |name: &str| Key::new("role", name.as_bytes(), b"");
        let mut keys = Keys::new(KeyLimits { retention_us: 10, count_max: 2 });
        for (sequence, name) in [(3, "a"), (0, "a"), (2, "c"), (1, "b"), (2, "c")] {
            keys.insert(Receipt { sequence, time_us: sequence as i64, key: Some(key(name)), ..Receipt::default() });
        }

        let mut known = |now_us| ["a", "b", "c"].map(|name| Some(keys.get(key(name), now_us)?.sequence));
        assert_eq!(known(4), [Some(3), None, Some(2)]);
        assert_eq!(known(12), [Some(3), None, None]);
        assert_eq!(keys.get(Key::new("other", b"a", b""), 12), None);
    }
}

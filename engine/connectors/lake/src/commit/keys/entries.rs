//! Keys with numbers, in memory.

use std::ops::Range;

/// What sorting or hashing an entry needs beside the entry itself.
const WORKING_BYTES: usize = 24;

/// Callers keep the keys below 4 GiB in total.
#[derive(Debug, Default)]
pub struct Entries {
    bytes: Vec<u8>,
    ends: Vec<u32>,
    values: Vec<u64>,
}

impl Entries {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub fn key(&self, at: usize) -> &[u8] {
        let start = if at == 0 { 0 } else { self.ends[at - 1] };
        &self.bytes[start as usize..self.ends[at] as usize]
    }

    pub fn value(&self, at: usize) -> u64 {
        self.values[at]
    }

    pub fn push(&mut self, key: &[u8], value: u64) {
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len() as u32);
        self.values.push(value);
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.values.clear();
    }

    pub fn stored_bytes(&self) -> usize {
        self.bytes.len() + self.len() * (size_of::<u32>() + size_of::<u64>())
    }

    /// Whether they use up a budget, which is first brought within sensible limits.
    pub fn fill(&self, budget_bytes: usize) -> bool {
        const BYTES_MIN: usize = 1 << 20;
        const BYTES_MAX: usize = 64 << 20;
        self.stored_bytes() + self.len() * WORKING_BYTES >= budget_bytes.clamp(BYTES_MIN, BYTES_MAX)
    }

    /// The indexes in key order. Equal keys stay in the order of their arrival.
    pub fn sorted(&self) -> impl Iterator<Item = usize> {
        let prefix = |key: &[u8]| {
            let mut bytes = [0; 16];
            let length = key.len().min(16);
            bytes[..length].copy_from_slice(&key[..length]);
            let number = u128::from_be_bytes(bytes);
            ((number >> 64) as u64, number as u64)
        };

        let mut order: Vec<_> = (0..self.len()).map(|at| (prefix(self.key(at)), at)).collect();
        order.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| (self.key(a.1), a.1).cmp(&(self.key(b.1), b.1))));
        order.into_iter().map(|(_, at)| at)
    }

    /// The entries from `first` to `last` inclusive, if the keys are sorted.
    pub fn between(&self, first: &[u8], last: &[u8]) -> Range<usize> {
        let start = self.partition_point(0, |key| key < first);
        if start == self.len() || self.key(start) > last {
            return start..start;
        }
        start..self.partition_point(start, |key| key <= last)
    }

    fn partition_point(&self, mut low: usize, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            if is_before(self.key(middle)) { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// The count, the ends of the keys, the values and the keys; little endian.
    pub fn encode(&self) -> Vec<u8> {
        let mut stored = Vec::with_capacity(size_of::<u32>() + self.stored_bytes());
        stored.extend((self.len() as u32).to_le_bytes());
        for end in &self.ends {
            stored.extend_from_slice(&end.to_le_bytes());
        }

        for value in &self.values {
            stored.extend_from_slice(&value.to_le_bytes());
        }
        stored.extend_from_slice(&self.bytes);
        stored
    }

    pub fn decode(stored: &[u8]) -> Option<Self> {
        let (count, rest) = stored.split_first_chunk()?;
        let count = u32::from_le_bytes(*count) as usize;
        let (ends, rest) = rest.split_at_checked(count * size_of::<u32>())?;
        let (values, bytes) = rest.split_at_checked(count * size_of::<u64>())?;
        let ends: Vec<_> = ends.as_chunks().0.iter().map(|end| u32::from_le_bytes(*end)).collect();
        let values = values.as_chunks().0.iter().map(|value| u64::from_le_bytes(*value)).collect();
        (ends.is_sorted() && *ends.last()? as usize == bytes.len()).then(|| Self { bytes: bytes.to_vec(), ends, values })
    }
}

//! Partitions a batch by destination core.

use arrow::array::UInt32Array;
use arrow::buffer::ScalarBuffer;
use arrow::compute::take_record_batch;
use arrow::error::ArrowError;

use crate::batch::DeltaBatch;
use crate::ids::CoreId;
use crate::key;

/// Up to this many cores, one pass per core beats a counting sort, in which each row waits for the previous row's counter.
const FEW_CORES: usize = 4;

/// The bits of a hash that all records of a key share.
const PREFIX_BITS: u64 = 0xFFFF << 48;

/// Which core owns each vnode.
#[derive(Clone, Debug)]
pub struct VnodeMap {
    owners: Vec<u16>,
    cores: usize,
    /// The bits of a hash that decide its vnode.
    mask: u64,
}

impl VnodeMap {
    /// `vnodes` spread evenly over `cores`.
    #[must_use]
    pub fn even(vnodes: u32, cores: usize) -> Self {
        let owner = |vnode| key::owner(crate::ids::VnodeId(vnode as u16), vnodes, cores).0;
        Self::new((0..vnodes).map(owner).collect(), cores)
    }

    /// The core of each vnode, out of `cores`.
    pub(crate) fn new(owners: Vec<u16>, cores: usize) -> Self {
        Self { owners, cores, mask: PREFIX_BITS }
    }

    /// With `false`, routes by all bits of a hash, as the state of formats 1 and 2 requires until it is redistributed. That makes a
    /// difference only if the number of vnodes is not a power of two.
    pub(crate) fn by_prefix(self, is_by_prefix: bool) -> Self {
        let is_same = self.cores == 1 || self.owners.len().is_power_of_two();
        Self { mask: if is_by_prefix || is_same { PREFIX_BITS } else { u64::MAX }, ..self }
    }

    pub(crate) fn is_by_prefix(&self) -> bool {
        self.mask == PREFIX_BITS
    }

    /// Whether both give every hash to the same core.
    pub(crate) fn routes_like(&self, other: &Self) -> bool {
        (&self.owners, self.cores, self.mask) == (&other.owners, other.cores, other.mask)
    }

    /// The core that owns a key's hash.
    pub(crate) fn owner(&self, hash: u64) -> CoreId {
        CoreId(self.owners[key::vnode(hash & self.mask, self.owners.len() as u32).0 as usize])
    }

    /// How many cores there are.
    #[must_use]
    pub fn cores(&self) -> usize {
        self.cores
    }
}

/// The rows of a batch, grouped by the core they go to. Its buffers are reused for the next batch.
#[derive(Debug, Default)]
pub struct Scatter {
    destinations: Vec<u16>,
    counts: Vec<u32>,
    next: Vec<u32>,
    rows: Vec<u32>,
}

/// Where the rows of a batch go.
#[derive(Debug)]
pub enum Scattered {
    /// All to one core.
    Whole(usize),
    /// To several: row numbers grouped by core, and where each core's group begins (one more at the end).
    Parts(ScalarBuffer<u32>, Vec<u32>),
}

impl Scatter {
    /// Groups rows by the owner of their hash's vnode, in O(rows + cores). Keeps the order within a group.
    pub fn group(&mut self, hashes: &[u64], map: &VnodeMap) -> Scattered {
        let vnodes = map.owners.len() as u32;
        self.destinations.clear();
        self.destinations.extend(hashes.iter().map(|hash| map.owners[key::vnode(hash & map.mask, vnodes).0 as usize]));

        let first = self.destinations.first().copied().unwrap_or(0);
        if self.destinations.iter().all(|to| *to == first) {
            Scattered::Whole(first.into())
        } else if map.cores <= FEW_CORES {
            self.select_per_core(map.cores)
        } else {
            self.counting_sort(map.cores)
        }
    }

    /// Takes back the row numbers of [`Scattered::Parts`], to reuse their memory.
    pub(crate) fn reclaim(&mut self, rows: ScalarBuffer<u32>) {
        self.rows = rows.into_inner().into_vec().unwrap_or_default();
    }

    /// A buffer of `len` arbitrary numbers.
    fn take_rows(&mut self, len: usize) -> Vec<u32> {
        let mut rows = std::mem::take(&mut self.rows);
        rows.resize(len, 0);
        rows
    }

    fn select_per_core(&mut self, cores: usize) -> Scattered {
        // Branch-free: every row is written, and overwritten unless it is selected. Hence one spare slot.
        let mut rows = self.take_rows(self.destinations.len() + 1);
        let mut starts = vec![0; cores + 1];
        let mut end = 0;
        for core in 0..cores {
            for (row, to) in self.destinations.iter().enumerate() {
                rows[end] = row as u32;
                end += usize::from(*to == core as u16);
            }
            starts[core + 1] = end as u32;
        }

        rows.truncate(end);
        Scattered::Parts(rows.into(), starts)
    }

    fn counting_sort(&mut self, cores: usize) -> Scattered {
        self.counts.clear();
        self.counts.resize(cores, 0);
        for to in &self.destinations {
            self.counts[*to as usize] += 1;
        }

        let mut starts = Vec::with_capacity(cores + 1);
        let mut sum = 0;
        for n in &self.counts {
            starts.push(sum);
            sum += n;
        }

        self.next.clear();
        self.next.extend_from_slice(&starts);
        starts.push(sum);

        let mut rows = self.take_rows(self.destinations.len());
        for (row, to) in self.destinations.iter().enumerate() {
            let at = &mut self.next[*to as usize];
            rows[*at as usize] = row as u32;
            *at += 1;
        }

        Scattered::Parts(rows.into(), starts)
    }
}

/// The rows of `batch` at `rows[from..to]`, copied. View columns still share the text of the batch that they come from.
pub fn gather(batch: &DeltaBatch, rows: &ScalarBuffer<u32>, from: u32, to: u32) -> Result<DeltaBatch, ArrowError> {
    let rows = rows.slice(from as usize, (to - from) as usize);
    let weights = batch.weights.take(&rows);
    let taken = take_record_batch(&batch.rows, &UInt32Array::new(rows, None))?;
    Ok(DeltaBatch::new(taken, weights))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_vnode_has_an_owner_and_none_has_more_than_its_share() {
        for cores in [1, 2, 7, 256] {
            let map = VnodeMap::even(256, cores);
            assert_eq!(map.owners, tiderace_protocol::even_owners(256, cores), "released checkpoints rely on this assignment");
            for core in 0..cores {
                let owned = map.owners.iter().filter(|owner| **owner as usize == core).count();
                assert!(owned == 256 / cores || owned == 256 / cores + 1, "core {core} of {cores} owns {owned}");
            }
        }
    }

    #[test]
    fn all_records_of_a_key_have_one_owner_for_any_number_of_vnodes() {
        let map = VnodeMap::even(120, 7);
        let is_split = |map: &VnodeMap| (0..=0xFFFF).any(|top: u64| map.owner(top << 48) != map.owner(top << 48 | !PREFIX_BITS));
        assert!(!is_split(&map) && is_split(&map.by_prefix(false)));
    }

    proptest! {
        #[test]
        fn groups_are_a_permutation_in_stable_order(hashes in prop::collection::vec(any::<u64>(), 0..300), cores in 1usize..9) {
            let map = VnodeMap::even(256, cores);
            let owner = |row: usize| key::owner(key::vnode(hashes[row], 256), 256, cores).0 as usize;
            let mut scatter = Scatter::default();
            scatter.reclaim(vec![7; 150].into());
            prop_assert_eq!(scatter.rows.len(), 150);

            match scatter.group(&hashes, &map) {
                Scattered::Whole(core) => prop_assert!((0..hashes.len()).all(|row| owner(row) == core)),
                Scattered::Parts(rows, starts) => {
                    prop_assert_eq!(starts.len(), cores + 1);
                    prop_assert_eq!(rows.len(), hashes.len());
                    for core in 0..cores {
                        let group = &rows[starts[core] as usize..starts[core + 1] as usize];
                        prop_assert!(group.windows(2).all(|pair| pair[0] < pair[1]));
                        prop_assert!(group.iter().all(|row| owner(*row as usize) == core));
                    }
                }
            }
        }
    }
}

//! How [`UpsertOrder`](super::UpsertOrder), which has no rows, tells `UpsertNormalize` about a key with two of them.

/// It travels as the weight of a row. All are positive, as the key has a row afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Displacement {
    /// This is the key's new row, and its previous one is not deleted yet.
    Begins = 1 << 21,
    /// That previous row is deleted.
    Ends,
    /// The new row is deleted, so the previous one returns.
    IsUndone,
}

impl Displacement {
    pub(crate) fn weight(self) -> i64 {
        self as i64
    }

    pub(crate) fn of_weight(weight: i64) -> Option<Self> {
        [Self::Begins, Self::Ends, Self::IsUndone].into_iter().find(|one| one.weight() == weight)
    }
}

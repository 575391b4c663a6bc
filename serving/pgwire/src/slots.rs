//! Counts connections by role, so that one role cannot keep the others out.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::limits::{RESERVE_MAX, ROLE_RESERVE};

#[derive(Clone, Default)]
pub(crate) struct Slots(Arc<Mutex<HashMap<String, usize>>>);

/// Counts as a connection of its role until it is dropped.
pub(crate) struct Slot {
    all: Slots,
    role: String,
}

impl Slots {
    pub fn take(&self, role: &str, count_max: usize) -> Option<Slot> {
        let mut counts = self.counts();
        let reserve = if counts.get(role).is_none_or(|own| *own < ROLE_RESERVE) { RESERVE_MAX } else { 0 };
        if counts.values().sum::<usize>() >= count_max + reserve {
            return None;
        }
        *counts.entry(role.to_owned()).or_default() += 1;
        Some(Slot { all: self.clone(), role: role.to_owned() })
    }

    pub fn taken(&self) -> usize {
        self.counts().values().sum()
    }

    fn counts(&self) -> MutexGuard<'_, HashMap<String, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.all.counts().retain(|role, count| {
            *count -= usize::from(*role == self.role);
            *count > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::CONNECTIONS_MAX;

    #[test]
    fn a_role_that_takes_all_connections_leaves_a_reserve_for_each_other() {
        let slots = Slots::default();
        let take_all = |role: &str| Vec::from_iter(std::iter::from_fn(|| slots.take(role, CONNECTIONS_MAX)));
        let greedy = take_all("till");
        let other = take_all("office");
        assert_eq!((greedy.len(), other.len()), (CONNECTIONS_MAX, ROLE_RESERVE));

        let many: Vec<_> = (0..100).flat_map(|role| take_all(&role.to_string())).collect();
        assert_eq!(slots.taken(), CONNECTIONS_MAX + RESERVE_MAX);
        drop((greedy, other, many));
        assert!(slots.counts().is_empty());
    }
}

//! A reader's position, shared between its core and checkpoints: a cut costs a pointer for every few hundred entries, and later changes
//! copy only what they touch.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::connect::Position;

/// Numbers with the same upper bits are in one piece, of up to `1 << PIECE_BITS`.
const PIECE_BITS: u32 = 8;

type Piece = BTreeMap<u64, Arc<Value>>;

/// A copy-on-write reader position.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SharedPosition(BTreeMap<u64, Arc<Piece>>);

impl SharedPosition {
    /// Applies the changes that a reader reports; NULL removes an entry.
    pub(crate) fn move_on(&mut self, changed: impl Iterator<Item = (u64, Value)>) {
        for (number, value) in changed {
            let at = number >> PIECE_BITS;
            if !value.is_null() {
                Arc::make_mut(self.0.entry(at).or_default()).insert(number, Arc::new(value));
            } else if let Some(piece) = self.0.get_mut(&at) {
                let piece = Arc::make_mut(piece);
                piece.remove(&number);
                if piece.is_empty() {
                    self.0.remove(&at);
                }
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn iter(&self) -> impl Iterator<Item = (&u64, &Value)> {
        self.0.values().flat_map(|piece| piece.iter()).map(|(number, value)| (number, &**value))
    }
}

impl From<Position> for SharedPosition {
    fn from(position: Position) -> Self {
        let mut shared = Self::default();
        shared.move_on(position.into_iter());
        shared
    }
}

impl From<SharedPosition> for Position {
    fn from(shared: SharedPosition) -> Self {
        let pieces = shared.0.into_values().flat_map(Arc::unwrap_or_clone);
        pieces.map(|(number, value)| (number, Arc::unwrap_or_clone(value))).collect()
    }
}

impl Serialize for SharedPosition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for SharedPosition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Position::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn what_a_checkpoint_has_stays_and_only_what_changes_is_copied() {
        let mut now = SharedPosition::default();
        now.move_on((0..10_000).map(|number| (number, Value::from(number))));
        let cut = now.clone();
        now.move_on([(5, Value::from("new")), (6, Value::Null), (u64::MAX, Value::from(1))].into_iter());

        let copied = now.0.iter().filter(|(at, piece)| cut.0.get(at).is_none_or(|of_cut| !Arc::ptr_eq(of_cut, piece))).count();
        assert_eq!(copied, 2);
        let as_it_was: Position = (0..10_000).map(|number| (number, Value::from(number))).collect();
        assert_eq!(Position::from(cut.clone()), as_it_was);

        // Serializes like a plain position.
        let json = serde_json::to_string(&cut).unwrap();
        assert_eq!(json, serde_json::to_string(&as_it_was).unwrap());
        assert_eq!(serde_json::from_str::<SharedPosition>(&json).unwrap(), cut);

        now.move_on((0..10_000).chain([u64::MAX]).map(|number| (number, Value::Null)));
        assert!(now.is_empty());
    }
}

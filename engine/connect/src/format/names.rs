//! Maps field names to columns, predicting that fields come in the same order as last time.

use foldhash::fast::FixedState;
use hashbrown::HashMap;

/// The result of looking up a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// This column of the schema.
    Column(usize),
    /// A column of the table that the plan does not need.
    Unneeded,
    /// Not a column of the table.
    Extra,
    /// Several columns match, ignoring case, blanks and `-`.
    Ambiguous,
}

struct Entry {
    name: Box<str>,
    target: Target,
    /// The entry that came after this one last time.
    next: u32,
    /// The JSON that came after this field's value last time.
    lead: Lead,
}

/// The JSON from the end of a value, or from the start of an object, to the next value: `, "name": `.
#[derive(Clone, Copy)]
pub(crate) struct Lead {
    bytes: [u8; Self::BYTES_MAX],
    masks: [u128; 2],
    len: u32,
    /// Of the field that it names.
    pub place: Place,
    pub target: Target,
}

impl Lead {
    /// Longer ones aren't predicted.
    const BYTES_MAX: usize = 32;
    /// Matches no text, as its bytes have bits outside its masks.
    const NONE: Self = Self { bytes: [0xFF; Self::BYTES_MAX], masks: [0; 2], len: 1, place: Place(0), target: Target::Extra };

    #[inline(always)]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    #[inline(always)]
    fn starts(&self, json: &[u8]) -> bool {
        let Some(start) = json.first_chunk::<{ Self::BYTES_MAX }>() else {
            return json.first() == Some(&self.bytes[0]) && json.starts_with(&self.bytes[..self.len()]);
        };
        let found = start.as_chunks().0;
        let expected = self.bytes.as_chunks().0;
        u128::from_le_bytes(found[0]) & self.masks[0] == u128::from_le_bytes(expected[0])
            && (self.len <= 16 || u128::from_le_bytes(found[1]) & self.masks[1] == u128::from_le_bytes(expected[1]))
    }
}

/// Looks names up: exactly, else ignoring case, else with blanks and `-` as `_`.
pub struct NameTable {
    /// Entry 0 stands for the start of a record, and entry 1 for a name that isn't cached. Bounded by [`NameTable::NAMES_MAX`].
    entries: Vec<Entry>,
    by_name: HashMap<Box<str>, u32, FixedState>,
    /// All names of the table, with their column if it is built.
    declared: Vec<(String, Option<usize>)>,
}

/// The position in a record: the entry of its last field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place(u32);

impl Place {
    const UNCACHED: Self = Self(1);
}

impl NameTable {
    /// The maximum number of cached names. Others take the slow path, so that data can't fill memory with names.
    const NAMES_MAX: usize = 4096;

    /// For the columns `built`, in order, of a table with the columns `declared`.
    pub fn new<'a>(built: impl Iterator<Item = &'a str>, declared: impl Iterator<Item = &'a str>) -> Self {
        let built: Vec<&str> = built.collect();
        let mut all: Vec<(String, Option<usize>)> = built.iter().enumerate().map(|(i, n)| ((*n).to_owned(), Some(i))).collect();
        all.extend(declared.filter(|n| !built.contains(n)).map(|n| (n.to_owned(), None)));
        let unnamed = || Entry { name: "".into(), target: Target::Extra, next: 0, lead: Lead::NONE };
        Self { entries: vec![unnamed(), unnamed()], by_name: HashMap::with_hasher(FixedState::default()), declared: all }
    }

    /// The declared name of the column that `name` matches; `name` itself when the table has no such column.
    pub fn declared<'a>(&'a self, name: &'a str) -> &'a str {
        match self.like(name) {
            Like::One(declared, _) => declared,
            Like::None | Like::Several => name,
        }
    }

    /// Whether a column has exactly that name.
    pub fn is_exact(&self, name: &str) -> bool {
        self.declared.iter().any(|(n, _)| n == name)
    }

    /// What followed `place` last time, if `json` begins with it. One comparison, and no scan.
    #[inline(always)]
    pub(crate) fn expected(&self, place: Place, json: &[u8]) -> Option<&Lead> {
        let lead = &self.entries[place.0 as usize].lead;
        lead.starts(json).then_some(lead)
    }

    /// Remembers that `json` led from one place to the next.
    pub(crate) fn expect(&mut self, from: Place, to: Place, json: &str) {
        if to != Place::UNCACHED && json.len() <= Lead::BYTES_MAX {
            let len = json.len();
            let target = self.entries[to.0 as usize].target;
            let mut lead = Lead { bytes: [0; Lead::BYTES_MAX], len: len as u32, place: to, target, ..Lead::NONE };
            lead.bytes[..len].copy_from_slice(json.as_bytes());
            lead.masks = [len.min(16), len.saturating_sub(16)].map(|bytes| u128::MAX.unbounded_shr(128 - 8 * bytes as u32));
            self.entries[from.0 as usize].lead = lead;
        }
    }

    /// The name of the field at `place`, as the record spells it.
    pub(crate) fn name(&self, place: Place) -> &str {
        &self.entries[place.0 as usize].name
    }

    /// Looks up `name`, the field after `place`.
    pub fn find(&mut self, place: &mut Place, name: &str) -> Target {
        let next = self.entries[place.0 as usize].next;
        if next != 0 {
            let guess = &self.entries[next as usize];
            if *guess.name == *name {
                *place = Place(next);
                return guess.target;
            }
        }

        let index = match self.by_name.get(name) {
            Some(index) => *index,
            None => {
                let target = self.resolve(name);
                if self.entries.len() >= Self::NAMES_MAX {
                    *place = Place::UNCACHED;
                    return target;
                }
                let index = self.entries.len() as u32;
                self.entries.push(Entry { name: name.into(), target, next: 0, lead: Lead::NONE });
                self.by_name.insert(name.into(), index);
                index
            }
        };

        self.entries[place.0 as usize].next = index;
        *place = Place(index);
        self.entries[index as usize].target
    }

    fn resolve(&self, name: &str) -> Target {
        match self.like(name) {
            Like::One(_, Some(column)) => Target::Column(column),
            Like::One(_, None) => Target::Unneeded,
            Like::None => Target::Extra,
            Like::Several => Target::Ambiguous,
        }
    }

    fn like(&self, name: &str) -> Like<'_> {
        if let Some((declared, column)) = self.declared.iter().find(|(n, _)| n == name) {
            return Like::One(declared, *column);
        }

        let folds: [fn(&str) -> String; 2] = [str::to_lowercase, plain];
        for fold in folds {
            let wanted = fold(name);
            let mut like = self.declared.iter().filter(|(n, _)| fold(n) == wanted);
            match (like.next(), like.next()) {
                (Some((declared, column)), None) => return Like::One(declared, *column),
                (Some(_), Some(_)) => return Like::Several,
                (None, _) => {}
            }
        }

        Like::None
    }
}

/// The columns that a name may match.
enum Like<'a> {
    None,
    One(&'a str, Option<usize>),
    Several,
}

/// Normalizes a name: `Order-ID ` is `order_id`.
pub(crate) fn plain(name: &str) -> String {
    name.trim().to_lowercase().replace([' ', '-'], "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_exactly_first_then_without_case() {
        let mut table = NameTable::new(["id", "Price"].into_iter(), ["id", "price", "Price", "unused"].into_iter());
        for _ in 0..2 {
            let mut place = Place::default();
            assert_eq!(table.find(&mut place, "Price"), Target::Column(1));
            assert_eq!(table.find(&mut place, "price"), Target::Unneeded);
            assert_eq!(table.find(&mut place, "ID"), Target::Column(0));
            assert_eq!(table.find(&mut place, "UNUSED"), Target::Unneeded);
            assert_eq!(table.find(&mut place, ""), Target::Extra);
        }
    }

    #[test]
    fn blanks_and_dashes_are_underscores_and_two_matches_are_none() {
        let mut table = NameTable::new(["order_id", "Id", "ID"].into_iter(), ["order_id", "Id", "ID"].into_iter());
        for _ in 0..2 {
            let mut place = Place::default();
            for name in ["order_id", "Order ID", "order-id", " ORDER_ID"] {
                assert_eq!(table.find(&mut place, name), Target::Column(0), "{name}");
            }
            assert_eq!(table.find(&mut place, "Id"), Target::Column(1));
            assert_eq!(table.find(&mut place, "id"), Target::Ambiguous);
            assert_eq!(table.find(&mut place, "orderid"), Target::Extra);
        }
    }

    #[test]
    fn the_number_of_remembered_names_is_bounded() {
        let mut table = NameTable::new(["id"].into_iter(), ["id"].into_iter());
        let mut place = Place::default();
        for i in 0..3 * NameTable::NAMES_MAX {
            assert_eq!(table.find(&mut place, &format!("x{i}")), Target::Extra);
        }
        assert_eq!(table.find(&mut place, "id"), Target::Column(0));
        assert!(table.entries.len() <= NameTable::NAMES_MAX);
    }
}

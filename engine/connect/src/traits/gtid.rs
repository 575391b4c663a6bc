//! MySQL's global transaction ids, which are the same on every server of a replication topology.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A server's `server_uuid`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerUuid(pub u128);

impl ServerUuid {
    fn parse(text: &str) -> Option<Self> {
        let digits = text.trim_matches(['{', '}']).replace('-', "");
        let is_valid = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        u128::from_str_radix(&digits, 16).ok().filter(|_| is_valid).map(Self)
    }
}

impl fmt::Display for ServerUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = format!("{:032x}", self.0);
        f.write_str(&[0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &digits[group]).join("-"))
    }
}

/// The server on which a transaction was first committed, and its tag, which is usually empty.
type Origin = (ServerUuid, String);

#[derive(Clone, Debug, PartialEq)]
pub struct Gtid {
    pub origin: Origin,
    pub number: u64,
}

impl fmt::Display for Gtid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut set = GtidSet::default();
        set.insert(self);
        set.fmt(f)
    }
}

/// The ranges of each origin include both ends, are sorted, and don't touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GtidSet(BTreeMap<Origin, Vec<(u64, u64)>>);

impl GtidSet {
    /// Parses the server's text, such as `3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5:7`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut set = Self::default();
        for of_server in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let mut parts = of_server.split(':');
            let mut origin = (ServerUuid::parse(parts.next()?)?, String::new());
            for part in parts {
                if part.starts_with(|first: char| first.is_ascii_digit()) {
                    let (first, last) = part.split_once('-').unwrap_or((part, part));
                    let range: (i64, i64) = (first.parse().ok()?, last.parse().ok()?);
                    set.add(&origin, (1..=range.1).contains(&range.0).then_some((range.0 as u64, range.1 as u64))?);
                } else {
                    origin.1 = Some(part.to_ascii_lowercase()).filter(|tag| (1..=32).contains(&tag.len()))?;
                }
            }
        }

        Some(set)
    }

    pub fn insert(&mut self, gtid: &Gtid) {
        self.add(&gtid.origin, (gtid.number, gtid.number));
    }

    fn add(&mut self, origin: &Origin, (first, last): (u64, u64)) {
        let ranges = self.0.entry(origin.clone()).or_default();
        let start = ranges.partition_point(|range| range.1.saturating_add(1) < first);
        let end = ranges.partition_point(|range| range.0 <= last.saturating_add(1));
        let merged = ranges[start..end].iter().fold((first, last), |all, range| (all.0.min(range.0), all.1.max(range.1)));
        ranges.splice(start..end, [merged]);
    }

    pub fn remove(&mut self, gtid: &Gtid) {
        let ranges = self.0.remove(&gtid.origin).unwrap_or_default();
        for (first, last) in ranges {
            let before = (first, last.min(gtid.number.saturating_sub(1)));
            let after = (first.max(gtid.number.saturating_add(1)), last);
            for range in [before, after].into_iter().filter(|(first, last)| first <= last) {
                self.add(&gtid.origin, range);
            }
        }
    }

    /// The highest of each origin.
    pub fn highest(&self) -> impl Iterator<Item = Gtid> {
        self.0.iter().filter_map(|(origin, ranges)| Some(Gtid { origin: origin.clone(), number: ranges.last()?.1 }))
    }

    fn has(&self, origin: &Origin, (first, last): (u64, u64)) -> bool {
        let ranges = self.0.get(origin).map_or(&[][..], Vec::as_slice);
        ranges.get(ranges.partition_point(|range| range.1 < last)).is_some_and(|range| range.0 <= first)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn contains(&self, gtid: &Gtid) -> bool {
        self.has(&gtid.origin, (gtid.number, gtid.number))
    }

    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|(origin, ranges)| ranges.iter().all(|range| self.has(origin, *range)))
    }

    /// How many of its transactions `other` lacks.
    #[must_use]
    pub fn count_beyond(&self, other: &Self) -> u64 {
        let overlap = |a: &(u64, u64), b: &(u64, u64)| (a.1.min(b.1) + 1).saturating_sub(a.0.max(b.0));
        let of_origin = |(origin, ranges): (&Origin, &Vec<(u64, u64)>)| {
            let shared = |range| other.0.get(origin).into_iter().flatten().map(|theirs| overlap(range, theirs)).sum::<u64>();
            ranges.iter().map(|range| range.1 - range.0 + 1 - shared(range)).sum::<u64>()
        };
        self.0.iter().map(of_origin).fold(0, u64::saturating_add)
    }

    #[must_use]
    pub fn shares_origin_with(&self, other: &Self) -> bool {
        other.0.keys().any(|origin| self.0.contains_key(origin))
    }

    /// As a request for the log has it. Servers before 8.3 know no tags.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let has_tags = self.0.keys().any(|(_, tag)| !tag.is_empty());
        let count = self.0.len() as u64;
        let mut bytes = (if has_tags { 1 << 56 | count << 8 | 1 } else { count }).to_le_bytes().to_vec();
        for ((uuid, tag), ranges) in &self.0 {
            bytes.extend(uuid.0.to_be_bytes());
            bytes.extend(has_tags.then_some(2 * tag.len() as u8));
            bytes.extend(tag.as_bytes());
            bytes.extend((ranges.len() as u64).to_le_bytes());
            bytes.extend(ranges.iter().flat_map(|(first, last)| [*first, last + 1]).flat_map(u64::to_le_bytes));
        }

        bytes
    }
}

impl fmt::Display for GtidSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, ((uuid, tag), ranges)) in self.0.iter().enumerate() {
            write!(f, "{}{uuid}{}{tag}", if at > 0 { "," } else { "" }, if tag.is_empty() { "" } else { ":" })?;
            for (first, last) in ranges {
                if first == last { write!(f, ":{first}") } else { write!(f, ":{first}-{last}") }?;
            }
        }
        Ok(())
    }
}

impl Serialize for GtidSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for GtidSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).ok_or_else(|| D::Error::custom("invalid GTIDs"))
    }
}

impl Serialize for Gtid {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Gtid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        GtidSet::deserialize(deserializer)?.highest().next().ok_or_else(|| D::Error::custom("invalid GTID"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_has_what_was_inserted_in_any_order() {
        for (step, tag) in [(1, ""), (7, "batch"), (37, "")] {
            let gtid = |number| Gtid { origin: (ServerUuid(7), tag.to_owned()), number };
            let mut set = GtidSet::default();
            let mut model = Vec::new();
            for number in (0..100).map(|at| 1 + at * step % 100) {
                let before = set.clone();
                set.insert(&gtid(number));
                model.push(number);
                assert!((0..102).all(|number| set.contains(&gtid(number)) == model.contains(&number)), "{set}");
                assert!(set.includes(&before) && !before.includes(&set));
                assert_eq!([set.count_beyond(&before), before.count_beyond(&set)], [1, 0]);
                assert_eq!(set.count_beyond(&GtidSet::default()), model.len() as u64);
                let mut undone = set.clone();
                undone.remove(&gtid(number));
                assert_eq!(undone, before);
                assert_eq!(GtidSet::parse(&set.to_string()).as_ref(), Some(&set));
            }

            assert!(set.to_string().ends_with(":1-100"));
        }
    }

    #[test]
    fn a_uuid_is_printed_as_the_server_does() {
        let set = GtidSet::parse("0E11FA47-71CA-11E1-9E33-C80AA9429562:1-5").expect("a set");
        assert_eq!(set.to_string(), "0e11fa47-71ca-11e1-9e33-c80aa9429562:1-5");
        assert_eq!(GtidSet::parse("0e11fa47-71ca-11e1-9e33:1-5"), None);
    }
}

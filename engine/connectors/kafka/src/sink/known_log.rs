//! What a sink knows of a partition's log, and how it finds that the log was truncated, even if it has grown again.

use serde::{Deserialize, Serialize};

use super::deliveries::{Delivered, RECORDS_MAX};

#[derive(Default, Serialize, Deserialize)]
pub struct KnownLog {
    /// At the last check.
    pub end: i64,
    /// The leader epoch at that check. Nothing is truncated within an epoch.
    pub epoch: i32,
    /// The last record that was delivered before that check, and some later ones.
    pub records: Vec<Delivered>,
}

impl KnownLog {
    pub fn add(&mut self, record: Delivered) {
        self.records.truncate(RECORDS_MAX - 1);
        self.records.push(record);
    }

    /// The highest end that the log is known to have had.
    pub fn reached(&self) -> i64 {
        self.records.iter().map(|record| record.offset + 1).fold(self.end, i64::max)
    }
}

/// Compares a [`KnownLog`] with the records that the partition has now.
pub struct Search<'l> {
    log: &'l KnownLog,
    /// By falling offset.
    ahead: Vec<Delivered>,
    /// Passed without being found. They were compacted if a later record has their key.
    missing: Vec<Delivered>,
    /// The offset of a record that is gone.
    pub lost: Option<i64>,
}

impl<'l> Search<'l> {
    /// Records below `low` have expired.
    pub fn new(log: &'l KnownLog, low: i64) -> Self {
        let mut ahead = Vec::from_iter(log.records.iter().copied().filter(|record| record.offset >= low));
        ahead.sort_by_key(|record| -record.offset);
        Self { log, ahead, missing: Vec::new(), lost: None }
    }

    pub fn start(&self) -> Option<i64> {
        self.ahead.last().map(|record| record.offset)
    }

    /// Takes the next record with its leader epoch, or `None` at the end of the log. Returns true when the search is over.
    pub fn compare(&mut self, next: Option<(Delivered, i32)>) -> bool {
        let offset = next.map_or(i64::MAX, |(found, _)| found.offset);
        while let Some(own) = self.ahead.pop_if(|own| own.offset <= offset) {
            match next {
                Some((found, _)) if found == own => {}
                _ if offset == own.offset => self.lost = Some(offset),
                // A tombstone expires, and with it the trace of an old record that it has deleted.
                _ => self.missing.extend((own.value.is_some() && own.offset >= self.log.end).then_some(own)),
            }
        }

        match next {
            Some((_, epoch)) if offset < self.log.end && epoch > self.log.epoch => self.lost = Some(offset),
            Some((found, _)) => self.missing.retain(|own| own.key.is_none() || own.key != found.key),
            None => self.lost = self.missing.first().map(|own| own.offset),
        }

        next.is_none() || self.lost.is_some() || self.ahead.is_empty() && self.missing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_was_replaced_is_lost_and_one_that_was_compacted_is_not() {
        let record = |offset, key: u64| Delivered { offset, key: Some(key), value: Some(0) };
        let log = KnownLog { end: 7, epoch: 1, records: vec![record(4, 4), record(9, 9)] };

        // Each record's offset, key and epoch.
        let cases: [(&[(i64, u64, i32)], _); 6] = [
            (&[(4, 4, 1), (9, 9, 2)], None),
            (&[(6, 6, 1), (10, 0, 2), (11, 9, 2)], None),
            (&[(4, 0, 2), (9, 9, 2)], Some(4)),
            (&[(5, 0, 2), (9, 9, 2)], Some(5)),
            (&[(4, 4, 1), (9, 0, 2)], Some(9)),
            (&[(4, 4, 1), (10, 0, 2)], Some(9)),
        ];

        for (records, lost) in cases {
            let mut search = Search::new(&log, 0);
            let found = records.iter().map(|&(offset, key, epoch)| Some((record(offset, key), epoch)));
            assert!(found.chain([None]).any(|next| search.compare(next)));
            assert_eq!(search.lost, lost, "{records:?}");
        }

        assert_eq!(Search::new(&log, 5).start(), Some(9));
    }
}

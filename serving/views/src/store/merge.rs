//! Reads several runs as one: in order, and without the rows whose weights cancel.

use std::ops::Range;
use std::sync::Arc;

use tiderace_base::error::Result;

use super::block::Entry;
use super::run::{Cursor, Run};

/// All rows: no column begins with the byte 0xFF.
pub(crate) const ALL: Range<&[u8]> = &[]..&[0xFF];

/// The sum of some runs, less that of others.
#[derive(Clone, Copy)]
pub(crate) struct Sum<'a> {
    pub added: &'a [Arc<Run>],
    pub removed: &'a [Arc<Run>],
}

impl<'a> Sum<'a> {
    pub fn of(added: &'a [Arc<Run>]) -> Self {
        Self { added, removed: &[] }
    }

    pub fn bytes(self) -> usize {
        self.added.iter().chain(self.removed).map(|run| run.bytes()).sum()
    }

    /// Passes the rows of `range` to `takes` until it declines one, and returns that row.
    pub fn visit(
        self,
        range: Range<&[u8]>,
        is_backward: bool,
        mut takes: impl FnMut(Entry<'_>) -> bool,
    ) -> Result<Option<Vec<u8>>> {
        let is_inside = |row: &[u8]| if is_backward { row >= range.start } else { row < range.end };
        let order = |a: &Cursor<'_>, b: &Cursor<'_>| if is_backward { b.row().cmp(a.row()) } else { a.row().cmp(b.row()) };

        // Sorted by their rows. The largest run mostly stays in front.
        let mut heads = Vec::new();
        for (run, sign) in self.added.iter().map(|run| (run, 1)).chain(self.removed.iter().map(|run| (run, -1))) {
            let cursor = run.seek(if is_backward { range.end } else { range.start }, is_backward, sign)?;
            heads.extend(cursor.filter(|cursor| is_inside(cursor.row())));
        }
        heads.sort_unstable_by(order);
        let is_bounded = range != ALL;

        let mut is_alone = false;
        while let [first, others @ ..] = &mut heads[..] {
            // Rows that are before those of all other runs need no comparisons.
            if !first.pass_block(|last| is_inside(last) && others.first().is_none_or(|next| last < next.row()), &mut takes) {
                return Ok(Some(first.row().to_vec()));
            }
            let Some(row) = Some(heads[0].row()).filter(|row| !is_bounded || is_inside(row)) else { break };

            let equal = if is_alone { 1 } else { 1 + heads[1..].iter().take_while(|other| other.row() == row).count() };
            let weight = heads[..equal].iter().map(Cursor::weight).fold(0, i64::wrapping_add);
            if weight != 0 && !takes((row, weight)) {
                return Ok(Some(row.to_vec()));
            }

            for mut at in (0..equal).rev() {
                if !heads[at].advance(is_backward)? {
                    heads.remove(at);
                    is_alone = false;
                    continue;
                }
                while heads.get(at + 1).is_some_and(|next| order(next, &heads[at]).is_le()) {
                    heads.swap(at, at + 1);
                    at += 1;
                }
                is_alone = at == 0;
            }
        }

        Ok(None)
    }
}

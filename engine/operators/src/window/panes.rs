//! The state tables of an operator: one per window or slice, ordered by end. The list is stored so that a restored operator finds
//! them. A table is identified by its window; its number is local to the operator. Numbers are reused, as each dropped number
//! adds a marker to every vnode of the next checkpoint.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use tiderace_storage::{Shard, TableId};

use super::spec::Window;
use crate::OpCx;
use crate::state::loading::Loader;
use crate::touched::Touched;

/// A table of groups.
#[derive(Debug)]
pub(super) struct Pane {
    pub(super) table: TableId,
    /// Its result was emitted.
    pub(super) fired: bool,
    /// The watermark at which it can be dropped.
    pub(super) keep_until_us: i64,
    /// The groups that this epoch changed, with their earlier slots; kept only where an old row may have to be retracted.
    pub(super) touched: Touched,
}

/// The purpose of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PaneKind {
    /// A window or a slice.
    Pane = 1,
    /// The common part of a CUMULATE's later windows.
    Prefix = 2,
}

/// By end, then start.
type ByEnd = BTreeMap<(i64, i64), Pane>;

/// The tables of one operator on one core.
#[derive(Debug)]
pub(super) struct Panes {
    directory: TableId,
    tables_base: u64,
    tables_count: u64,
    next: u64,
    free: Vec<TableId>,
    pub(super) panes: ByEnd,
    pub(super) prefixes: ByEnd,
}

const CLOSED_KEY: &[u8] = &[0];

impl Panes {
    /// `directory` is an ordered table owned by the operator.
    pub(super) fn new(ids: Range<u64>, directory: TableId) -> Self {
        Self {
            directory,
            tables_base: ids.start,
            tables_count: ids.end - ids.start,
            next: 0,
            free: Vec::new(),
            panes: ByEnd::new(),
            prefixes: ByEnd::new(),
        }
    }

    /// Finds the restored tables, and the watermark up to which windows were closed.
    pub(super) fn open(&mut self, shard: &mut Shard) -> i64 {
        let word = |bytes: &[u8], at: usize| -> u64 { u64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes")) };
        let mut closed_us = i64::MIN;
        let mut none = Touched::none(shard);
        for (key, value) in shard.ordered(self.directory).range(Bound::Unbounded, Bound::Unbounded) {
            if key == CLOSED_KEY {
                closed_us = ordered_to_time(word(value, 0));
                continue;
            }

            // The operator may have had a different position in the plan.
            let table = TableId(self.tables_base + word(value, 0) % self.tables_count);
            let keep_until_us = ordered_to_time(word(value, 8));
            let pane = Pane { table, fired: value[16] == 1, keep_until_us, touched: none.take() };
            let bounds = (ordered_to_time(word(key, 1)), ordered_to_time(word(key, 9)));
            self.next = self.next.max(table.0 - self.tables_base + 1);
            if key[0] == PaneKind::Pane as u8 { &mut self.panes } else { &mut self.prefixes }.insert(bounds, pane);
        }

        closed_us
    }

    /// The tables that this operator has in `shard`, and the watermark up to which windows were closed there.
    pub(super) fn read(&self, shard: &mut Shard) -> (Self, i64) {
        let mut panes = Self::new(self.tables_base..self.tables_base + self.tables_count, self.directory);
        let closed_us = panes.open(shard);
        (panes, closed_us)
    }

    /// Each table with its purpose and span.
    pub(super) fn all(&self) -> impl Iterator<Item = (PaneKind, Window, &Pane)> {
        [(PaneKind::Pane, &self.panes), (PaneKind::Prefix, &self.prefixes)].into_iter().flat_map(|(kind, panes)| {
            panes.iter().map(move |((end_us, start_us), pane)| (kind, Window { start_us: *start_us, end_us: *end_us }, pane))
        })
    }

    pub(super) fn get(&self, kind: PaneKind, span: Window) -> Option<&Pane> {
        if kind == PaneKind::Pane { &self.panes } else { &self.prefixes }.get(&(span.end_us, span.start_us))
    }

    /// Loads the stored list; returns `false` while it is on its way.
    pub(super) fn load(&self, cx: &mut OpCx<'_>) -> bool {
        let Some(mut loader) = Loader::new(cx) else { return true };
        loader.range(self.directory, &[], &[u8::MAX], usize::MAX);
        loader.is_ready()
    }

    /// Stores the time up to which windows were closed.
    pub(super) fn closed(&self, shard: &mut Shard, closed_us: i64) {
        shard.ordered(self.directory).put(CLOSED_KEY, &time_to_ordered(closed_us).to_be_bytes());
    }

    /// A table number that no pane uses.
    pub(super) fn table(&mut self) -> TableId {
        self.free.pop().unwrap_or_else(|| {
            self.next += 1;
            TableId(self.tables_base + self.next - 1)
        })
    }

    /// Drops a table and frees its number.
    pub(super) fn drop_table(&mut self, shard: &mut Shard, table: TableId) {
        shard.drop_table(table);
        self.free.push(table);
    }

    /// The pane of a span, created if missing.
    pub(super) fn pane(&mut self, shard: &mut Shard, kind: PaneKind, span: Window, keep_until_us: i64) -> &mut Pane {
        let bounds = (span.end_us, span.start_us);
        let known = if kind == PaneKind::Pane { &self.panes } else { &self.prefixes };
        if !known.contains_key(&bounds) {
            let table = self.table();
            let pane = Pane { table, fired: false, keep_until_us, touched: Touched::none(shard) };
            self.write(shard, kind, span, &pane);
            if kind == PaneKind::Pane { &mut self.panes } else { &mut self.prefixes }.insert(bounds, pane);
        }

        let known = if kind == PaneKind::Pane { &mut self.panes } else { &mut self.prefixes };
        known.get_mut(&bounds).expect("it was there or has just been inserted")
    }

    fn write(&self, shard: &mut Shard, kind: PaneKind, span: Window, pane: &Pane) {
        let mut value = [u8::from(pane.fired); 17];
        value[..8].copy_from_slice(&pane.table.0.to_be_bytes());
        value[8..16].copy_from_slice(&time_to_ordered(pane.keep_until_us).to_be_bytes());
        shard.ordered(self.directory).put(&key(kind, span), &value);
    }

    /// Records that a window's result was emitted.
    pub(super) fn fired(&mut self, shard: &mut Shard, span: Window) {
        if let Some(mut pane) = self.panes.remove(&(span.end_us, span.start_us)) {
            pane.fired = true;
            self.write(shard, PaneKind::Pane, span, &pane);
            self.panes.insert((span.end_us, span.start_us), pane);
        }
    }

    /// Removes a pane from the list; its table must still be dropped.
    pub(super) fn forget(&mut self, shard: &mut Shard, kind: PaneKind, span: Window) -> Option<Pane> {
        shard.ordered(self.directory).remove(&key(kind, span));
        if kind == PaneKind::Pane { &mut self.panes } else { &mut self.prefixes }.remove(&(span.end_us, span.start_us))
    }
}

fn key(kind: PaneKind, span: Window) -> [u8; 17] {
    let mut key = [kind as u8; 17];
    key[1..9].copy_from_slice(&time_to_ordered(span.end_us).to_be_bytes());
    key[9..].copy_from_slice(&time_to_ordered(span.start_us).to_be_bytes());
    key
}

/// An order-preserving encoding of a time.
fn time_to_ordered(time_us: i64) -> u64 {
    time_us as u64 ^ (1 << 63)
}

fn ordered_to_time(bits: u64) -> i64 {
    (bits ^ (1 << 63)) as i64
}

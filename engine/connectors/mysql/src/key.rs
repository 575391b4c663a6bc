//! The key that identifies a table's rows, and the order in which a snapshot reads them.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::client::{Attempt, Connection, identifier, literal};
use crate::column::Column;
use crate::offset::Key;
use crate::rows::{Form, Row};
use crate::statements::count_labels;

const PRIMARY: &str = "PRIMARY";
/// By default, a sort looks only at the first kilobyte of a value, and a prefix may be longer.
const SORT_HINT: &str = "/*+ SET_VAR(max_sort_length = 16384) SET_VAR(sort_buffer_size = 16777216) */";

/// A unique index of `NOT NULL` columns.
pub struct Index {
    name: String,
    pub parts: Vec<IndexPart>,
}

pub struct IndexPart {
    pub column: String,
    is_prefix: bool,
    is_descending: bool,
}

impl Index {
    /// The primary key of each table that `condition` selects in `information_schema`.
    pub fn primary_keys(connection: &mut Connection, condition: &str) -> Attempt<HashMap<String, Self>> {
        Self::choose(connection, condition, &format!("index_name = '{PRIMARY}'"))
    }

    /// The same, with a unique key for a table that has no primary one.
    pub fn keys(connection: &mut Connection, condition: &str) -> Attempt<HashMap<String, Self>> {
        Self::choose(connection, condition, "non_unique = 0 AND is_visible = 'YES'")
    }

    fn choose(connection: &mut Connection, condition: &str, of_index: &str) -> Attempt<HashMap<String, Self>> {
        let mut tables = HashMap::<_, BTreeMap<_, Vec<_>>>::new();
        for [table, index, column, nullable, prefix, direction] in connection.rows(&format!(
            "SELECT table_name, index_name, column_name, nullable, sub_part, collation FROM information_schema.statistics \
             WHERE {condition} AND {of_index} ORDER BY seq_in_index"
        ))? {
            // An expression has no name.
            let is_usable = nullable != "YES" && !column.is_empty();
            let part = is_usable.then_some(IndexPart { column, is_prefix: !prefix.is_empty(), is_descending: direction == "D" });
            tables.entry(table).or_default().entry(index).or_default().push(part);
        }

        // The server marks the key by which it stores a table's rows. That one stays when others are added.
        let mut marked = HashSet::new();
        if tables.values().any(|indexes| indexes.len() > 1 && !indexes.contains_key(PRIMARY)) {
            let columns = "SELECT table_name, column_name FROM information_schema.columns";
            marked.extend(connection.rows::<2>(&format!("{columns} WHERE {condition} AND column_key = 'PRI'"))?);
        }

        let best = |(table, indexes): (String, BTreeMap<String, Vec<Option<IndexPart>>>)| {
            let is_marked = |part: &IndexPart| marked.contains(&[table.clone(), part.column.clone()]);
            let usable = indexes.into_iter().filter_map(|(name, parts)| Some(Self { name, parts: Option::from_iter(parts)? }));
            let best = usable.min_by_key(|index| (index.name != PRIMARY, !index.parts.iter().all(is_marked)))?;
            Some((table, best))
        };
        Ok(tables.into_iter().filter_map(best).collect())
    }
}

/// A column of the key, in a [`Row`].
#[derive(Clone)]
struct Part {
    column: Column,
    /// For an `ENUM` or a `SET`, that of its number, by which an index orders it.
    cell: usize,
    form: Form,
    is_descending: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Side {
    Before,
    After,
}

impl Part {
    fn literal(&self, value: &[u8]) -> String {
        let column = &self.column;
        let hex = || {
            String::from_iter(
                value.iter().flat_map(|byte| [byte >> 4, byte & 15]).filter_map(|digit| char::from_digit(digit.into(), 16)),
            )
        };

        match self.form {
            Form::Number => {
                value.iter().map(|byte| char::from(*byte)).filter(|c| matches!(c, '0'..='9' | '.' | '-' | 'e')).collect()
            }
            Form::Local | Form::Instant => literal(&String::from_utf8_lossy(value)),
            Form::Bits => value.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)).to_string(),
            Form::Bytes => format!("_binary x'{}'", hex()),
            Form::Text(_) if column.kind == "time" => format!("CAST({} AS TIME(6))", literal(&String::from_utf8_lossy(value))),
            Form::Text(_) => format!("_{} x'{}' COLLATE {}", column.charset, hex(), column.collation),
        }
    }

    /// A condition: that the column is on one side of `value`, in the order of the snapshot.
    fn is_on(&self, side: Side, value: &str) -> String {
        let name = identifier(&self.column.name);
        let is_greater = (side == Side::After) != self.is_descending;
        let Some(number) = value.parse::<usize>().ok().filter(|_| self.column.kind == "enum") else {
            return format!("{name} {} {value}", if is_greater { '>' } else { '<' });
        };

        // The server uses the index of an ENUM only for equality.
        let numbers = if is_greater { number + 1..count_labels(&self.column.full_type) + 1 } else { 0..number };
        match Vec::from_iter(numbers.map(|number| number.to_string())).join(", ") {
            none if none.is_empty() => "FALSE".to_owned(),
            numbers => format!("{name} IN ({numbers})"),
        }
    }
}

/// The order of a snapshot.
#[derive(Clone, Default)]
pub struct Order {
    index: String,
    parts: Vec<Part>,
    /// The condition for the rows to read, unless all are.
    selected: Option<String>,
    /// Whether the server may have to sort a chunk, as it can't tell that the index has this order.
    pub needs_sort: bool,
}

impl Order {
    /// `cells` has the column of each part of the index, with its cell and that cell's form.
    pub fn new(index: Index, cells: Vec<(Column, usize, Form)>, selected: Option<String>) -> Self {
        let needs_sort = index.parts.iter().any(|part| part.is_prefix) || cells.iter().any(|(column, ..)| column.has_labels());
        // Stored positions in an index that only descends are from reading it backwards.
        let is_backwards = !needs_sort && index.parts.iter().all(|part| part.is_descending);
        let part = |(part, (column, cell, form)): (&IndexPart, _)| Part {
            column,
            cell,
            form,
            is_descending: part.is_descending && !is_backwards,
        };
        Self { parts: index.parts.iter().zip(cells).map(part).collect(), index: index.name, selected, needs_sort }
    }

    /// See [`crate::offset::TableOffset::order`].
    pub fn identity(&self) -> Vec<String> {
        let of_part = |Part { column, is_descending, .. }: &Part| {
            let order = if column.has_labels() { &column.full_type } else { &column.collation };
            format!("{} {order}{}", column.name, if *is_descending { " DESC" } else { "" })
        };
        self.parts.iter().map(of_part).collect()
    }

    pub fn key_of(&self, row: &Row) -> Key {
        self.parts.iter().map(|part| part.literal(row.cell(part.cell).unwrap_or_default())).collect()
    }

    /// A condition: that `key` is not after `last`.
    pub fn is_through(&self, key: &Key, last: &Key) -> String {
        let pairs = self.parts.iter().zip(key.iter().zip(last));
        let (smaller, larger): (Vec<&str>, Vec<&str>) = pairs
            .map(
                |(part, (own, last))| {
                    if part.is_descending { (last.as_str(), own.as_str()) } else { (own.as_str(), last.as_str()) }
                },
            )
            .unzip();
        format!("({}) <= ({})", smaller.join(", "), larger.join(", "))
    }

    /// A condition: that a row is on one side of `key`, or, if `is_inclusive`, has that key.
    fn is_on(&self, side: Side, key: Option<&Key>, is_inclusive: bool) -> String {
        let Some(key) = key else { return "TRUE".to_owned() };

        // A comparison of whole rows would not use the index.
        self.parts.iter().zip(key).rfold(is_inclusive.to_string(), |rest, (part, value)| {
            format!("({} OR {} = {value} AND {rest})", part.is_on(side, value), identifier(&part.column.name))
        })
    }

    /// A condition: that a row is after `last`, and is one to read.
    fn is_unread(&self, last: Option<&Key>) -> String {
        let is_after = self.is_on(Side::After, last, false);
        match &self.selected {
            Some(selected) => format!("{is_after} AND {selected}"),
            None => is_after,
        }
    }

    /// The query for a row that is about `rows` after `last`. A chunk that ends there has few rows to sort.
    pub fn select_end(&self, cells: &str, table: &str, last: Option<&Key>, rows: usize) -> String {
        let index = identifier(&self.index);
        let is_unread = self.is_unread(last);
        format!("SELECT {cells} FROM {table} FORCE INDEX ({index}) WHERE {is_unread} LIMIT {}, 1", rows - 1)
    }

    /// The key that is `rows` after `last`, unless it [needs a sort](Self::needs_sort). It waits at most a second for a lock.
    pub fn find_end(&self, connection: &mut Connection, table: &str, last: Option<&Key>, rows: usize) -> Attempt<Option<Key>> {
        connection.begin_query(&format!(
            "SELECT /*+ SET_VAR(lock_wait_timeout = 1) */ {} FROM {table} FORCE INDEX ({}) WHERE {} ORDER BY {} LIMIT {}, 1",
            Vec::from_iter(self.parts.iter().map(|part| part.column.expression())).join(", "),
            identifier(&self.index),
            self.is_unread(last),
            self.terms(),
            rows - 1
        ))?;

        let mut row = Row::default();
        let mut end = None;
        while let Some(cells) = connection.next_row()? {
            row.read(cells, self.parts.len())?;
            end = Some(self.parts.iter().enumerate().map(|(at, part)| part.literal(row.cell(at).unwrap_or_default())).collect());
        }
        Ok(end)
    }

    /// Those of an `ORDER BY`.
    fn terms(&self) -> String {
        let term = |part: &Part| identifier(&part.column.name) + if part.is_descending { " DESC" } else { "" };
        Vec::from_iter(self.parts.iter().map(term)).join(", ")
    }

    /// The query for the first rows after `last`, but none after `end`.
    pub fn select(&self, cells: &str, table: &str, last: Option<&Key>, end: Option<&Key>, rows: usize) -> String {
        let hint = if self.needs_sort { SORT_HINT } else { "" };
        let index = identifier(&self.index);
        let is_unread = self.is_unread(last);
        let is_through = self.is_on(Side::Before, end, true);
        let order = self.terms();
        format!(
            "SELECT {hint} {cells} FROM {table} FORCE INDEX ({index}) WHERE {is_unread} AND {is_through} ORDER BY {order} LIMIT {rows}"
        )
    }
}

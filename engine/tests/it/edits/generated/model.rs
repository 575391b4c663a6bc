//! Queries as values: their SQL, and a naive evaluator that knows nothing of the engine.
//!
//! Every step has the columns `k`, `a` and `b`, so steps nest freely and an edit can replace any one of them.

use std::collections::{BTreeMap, BTreeSet};

pub type Value = Option<i64>;
/// `k`, `a`, `b`, and the event time in seconds where a window can still read it.
pub type Row = [Value; 4];
pub type Rows = BTreeMap<Row, i64>;

pub const COLUMNS: [&str; 3] = ["k", "a", "b"];
/// The first two only grow; the last has updates and deletes.
pub const TABLES: [&str; 3] = ["clicks", "views", "accounts"];
pub const CHANGING: usize = 2;
const TIME: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item {
    Column(usize),
    Plus(usize, i64),
    Modulo(usize, i64),
    /// `a + b`.
    Sum,
}

/// `column > bound`, or `column < bound`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Condition {
    pub column: usize,
    pub is_above: bool,
    pub bound: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    Rows,
    Count(usize),
    Distinct(usize),
    Sum(usize),
    Min(usize),
    Max(usize),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Table(usize),
    Select(Option<Condition>, [Item; 3]),
    /// Stands where an edit can add an operator, or has removed one.
    Nothing,
    /// By `k`, and by tumbling windows of so many seconds.
    Group(Option<i64>, [Call; 2]),
    /// The first rows of each `k`, by `a` and `b`.
    Top {
        count: usize,
        descending: bool,
    },
    /// On `k`, with the step `right`. It gives `a` of the left side, and `b` of the right.
    Join {
        right: usize,
        is_outer: bool,
    },
}

/// Each step but a table reads the one before it. The last one is the result.
#[derive(Clone, Debug, PartialEq)]
pub struct Query(pub Vec<Step>);

impl Item {
    fn sql(self) -> String {
        match self {
            Self::Column(at) => COLUMNS[at].to_owned(),
            Self::Plus(at, number) => format!("{} + {number}", COLUMNS[at]),
            Self::Modulo(at, number) => format!("{} % {number}", COLUMNS[at]),
            Self::Sum => "a + b".to_owned(),
        }
    }

    fn of(self, row: &Row) -> Value {
        Some(match self {
            Self::Column(at) => row[at]?,
            Self::Plus(at, number) => row[at]? + number,
            Self::Modulo(at, number) => row[at]? % number,
            Self::Sum => row[1]? + row[2]?,
        })
    }

    fn reads(self) -> Vec<usize> {
        match self {
            Self::Column(at) | Self::Plus(at, _) | Self::Modulo(at, _) => vec![at],
            Self::Sum => vec![1, 2],
        }
    }
}

impl Call {
    fn reads(self) -> Option<usize> {
        match self {
            Self::Rows => None,
            Self::Count(at) | Self::Distinct(at) | Self::Sum(at) | Self::Min(at) | Self::Max(at) => Some(at),
        }
    }

    fn sql(self) -> String {
        let opening = match self {
            Self::Rows | Self::Count(_) => "count(",
            Self::Distinct(_) => "count(DISTINCT ",
            Self::Sum(_) => "sum(",
            Self::Min(_) => "min(",
            Self::Max(_) => "max(",
        };
        format!("{opening}{})", self.reads().map_or("*", |at| COLUMNS[at]))
    }

    fn of(self, group: &[Row]) -> Value {
        let values = group.iter().filter_map(|row| self.reads().map_or(Some(1), |at| row[at]));
        match self {
            Self::Rows | Self::Count(_) => Some(values.count() as i64),
            Self::Distinct(_) => Some(values.collect::<BTreeSet<_>>().len() as i64),
            Self::Sum(_) => values.reduce(|a, b| a + b),
            Self::Min(_) => values.min(),
            Self::Max(_) => values.max(),
        }
    }
}

/// The input at one moment.
#[derive(Clone, Default)]
pub struct Moment {
    pub tables: [Rows; 3],
    /// Windows that end up to here have closed.
    pub watermark: i64,
    /// Aggregates, by step and column, that are NULL for the groups that had a row up to this time.
    pub unknown: BTreeMap<(usize, usize), i64>,
}

impl Query {
    /// The steps are named by `prefix` and their number.
    pub fn sql(&self, prefix: &str) -> String {
        let step = |(at, step): (usize, &Step)| {
            let input = format!("{prefix}{}", at.saturating_sub(1));
            let time = if self.has_time(at) { ", ts" } else { "" };
            let query = match step {
                Step::Table(table) => format!("SELECT k, a, b{time} FROM {}", TABLES[*table]),
                Step::Nothing => format!("SELECT * FROM {input}"),
                Step::Select(condition, items) => {
                    let [k, a, b] = items.map(Item::sql);
                    let filter = condition.map_or_else(String::new, |Condition { column, is_above, bound }| {
                        format!(" WHERE {} {} {bound}", COLUMNS[column], if is_above { ">" } else { "<" })
                    });
                    format!("SELECT {k} AS k, {a} AS a, {b} AS b{time} FROM {input}{filter}")
                }
                Step::Group(window, calls) => {
                    let [a, b] = calls.map(Call::sql);
                    let from = window.map_or(format!("{input} GROUP BY k"), |seconds| {
                        format!("TUMBLE({input}, ts, INTERVAL '{seconds}' SECOND) GROUP BY window_start, window_end, k")
                    });
                    format!("SELECT k, {a} AS a, {b} AS b FROM {from}")
                }
                Step::Top { count, descending } => {
                    let order = format!("a {} NULLS FIRST, b NULLS FIRST", if *descending { "DESC" } else { "ASC" });
                    let numbered =
                        format!("SELECT k, a, b, row_number() OVER (PARTITION BY k ORDER BY {order}) AS n FROM {input}");
                    format!("SELECT k, a, b FROM ({numbered}) WHERE n <= {count}")
                }
                Step::Join { right, is_outer } => {
                    let join = if *is_outer { "LEFT JOIN" } else { "JOIN" };
                    format!("SELECT l.k, l.a, r.b FROM {input} l {join} {prefix}{right} r ON l.k = r.k")
                }
            };
            format!("{prefix}{at} AS ({query})")
        };

        let steps: Vec<String> = self.0.iter().enumerate().map(step).collect();
        format!("WITH {}\nSELECT k, a, b FROM {prefix}{}", steps.join(",\n  "), self.last())
    }

    pub fn last(&self) -> usize {
        self.0.len() - 1
    }

    /// Whether each window has a time to read.
    pub fn is_valid(&self) -> bool {
        self.0.iter().enumerate().all(|(at, step)| !matches!(step, Step::Group(Some(_), _)) || self.has_time(at - 1))
    }

    /// Whether the rows of a step still have their event time.
    pub fn has_time(&self, at: usize) -> bool {
        match self.0[at] {
            Step::Table(table) => table != CHANGING,
            Step::Select(..) | Step::Nothing => self.has_time(at - 1),
            _ => false,
        }
    }

    /// For each step, the columns on which the result depends.
    pub fn needed(&self) -> Vec<BTreeSet<usize>> {
        let mut needed = vec![BTreeSet::new(); self.0.len()];
        needed[self.last()].extend(0..COLUMNS.len());

        for (at, step) in self.0.iter().enumerate().rev() {
            let own = needed[at].clone();
            let read: Vec<usize> = match step {
                Step::Table(_) => continue,
                Step::Nothing => own.into_iter().collect(),
                Step::Select(condition, items) => {
                    own.iter().flat_map(|column| items[*column].reads()).chain(condition.map(|by| by.column)).collect()
                }
                Step::Group(_, calls) => {
                    own.iter().filter_map(|column| calls[column.checked_sub(1)?].reads()).chain([0]).collect()
                }
                Step::Top { .. } => vec![0, 1, 2],
                Step::Join { right, .. } => {
                    needed[*right].extend(own.get(&2).copied().into_iter().chain([0]));
                    own.get(&1).copied().into_iter().chain([0]).collect()
                }
            };
            needed[at - 1].extend(read);
        }

        needed
    }

    /// The rows of step `at`. `given` replaces those of one step.
    pub fn rows(&self, at: usize, input: &Moment, given: Option<(usize, &Rows)>) -> Rows {
        if let Some((_, rows)) = given.filter(|(step, _)| *step == at) {
            return rows.clone();
        }

        let of = |step: usize| -> Vec<Row> {
            let copies = |(row, weight): (Row, i64)| vec![row; weight.max(0) as usize];
            self.rows(step, input, given).into_iter().flat_map(copies).collect()
        };
        let grouped = |window: Option<i64>| {
            let mut groups = BTreeMap::<(Value, Value), Vec<Row>>::new();
            for row in of(at - 1) {
                let end = window.zip(row[TIME]).map(|(seconds, time)| (time / seconds + 1) * seconds);
                groups.entry((row[0], end)).or_default().push(row);
            }
            groups.into_iter().filter(|((_, end), _)| end.is_none_or(|end| end <= input.watermark)).map(|(_, group)| group)
        };

        let rows: Vec<Row> = match &self.0[at] {
            Step::Table(table) => return input.tables[*table].clone(),
            Step::Nothing => of(at - 1),
            Step::Select(condition, items) => {
                let holds = |by: Condition, value: i64| if by.is_above { value > by.bound } else { value < by.bound };
                let passes = |row: &Row| condition.is_none_or(|by| row[by.column].is_some_and(|value| holds(by, value)));
                let select = |row: Row| [items[0].of(&row), items[1].of(&row), items[2].of(&row), row[TIME]];
                of(at - 1).into_iter().filter(passes).map(select).collect()
            }
            Step::Group(window, calls) => {
                let value = |column: usize, group: &[Row]| {
                    let is_unknown =
                        input.unknown.get(&(at, column)).is_some_and(|time| group.iter().any(|row| row[TIME] <= Some(*time)));
                    calls[column - 1].of(group).filter(|_| !is_unknown)
                };
                grouped(*window).map(|group| [group[0][0], value(1, &group), value(2, &group), None]).collect()
            }
            Step::Top { count, descending } => {
                let first = |mut group: Vec<Row>| {
                    group.sort_by_key(|row| (row[1].map(|a| if *descending { -a } else { a }), row[2]));
                    group.into_iter().take(*count).map(|[k, a, b, _]| [k, a, b, None])
                };
                grouped(None).flat_map(first).collect()
            }
            Step::Join { right, is_outer } => {
                let right = of(*right);
                let pairs = |[k, a, ..]: Row| {
                    let partners: Vec<Value> =
                        right.iter().filter(|other| k.is_some() && other[0] == k).map(|other| other[2]).collect();
                    let partners = if partners.is_empty() && *is_outer { vec![None] } else { partners };
                    partners.into_iter().map(move |b| [k, a, b, None])
                };
                of(at - 1).into_iter().flat_map(pairs).collect()
            }
        };
        net(rows.into_iter().map(|row| (row, 1)))
    }
}

/// Adds up the weights of equal rows.
pub fn net(changes: impl IntoIterator<Item = (Row, i64)>) -> Rows {
    let mut rows = Rows::new();
    for (row, weight) in changes {
        *rows.entry(row).or_default() += weight;
    }
    rows.retain(|_, weight| *weight != 0);
    rows
}

/// `rows` as a sink gets them.
pub fn without_times(rows: Rows) -> Rows {
    net(rows.into_iter().map(|([k, a, b, _], weight)| ([k, a, b, None], weight)))
}

//! The standard's definition of a match, by backtracking over a whole sorted partition.

use std::fmt;

#[derive(Clone, Copy, Debug)]
pub struct Event {
    pub id: i64,
    pub k: Option<i64>,
    pub v: Option<i64>,
    pub ms: i64,
}

pub enum Pattern {
    Variable(char),
    Then(Box<Pattern>, Box<Pattern>),
    Or(Box<Pattern>, Box<Pattern>),
    Repeat { body: Box<Pattern>, min: u64, max: Option<u64>, is_greedy: bool },
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Variable(name) => write!(f, "{name}"),
            Self::Then(first, second) => write!(f, "({first} {second})"),
            Self::Or(first, second) => write!(f, "({first}|{second})"),
            Self::Repeat { body, min, max, is_greedy } => {
                let quantifier = match (min, max) {
                    (0, None) => "*".into(),
                    (1, None) => "+".into(),
                    (_, None) => format!("{{{min},}}"),
                    (0, Some(1)) => "?".into(),
                    (0, Some(max)) => format!("{{,{max}}}"),
                    (_, Some(max)) if min == max => format!("{{{min}}}"),
                    (_, Some(max)) => format!("{{{min},{max}}}"),
                };
                write!(f, "{body}{quantifier}{}", if *is_greedy { "" } else { "?" })
            }
        }
    }
}

#[derive(Clone, Copy)]
pub enum Function {
    Plain,
    First(usize),
    Last(usize),
    Prev(usize),
    PrevOfFirst,
    Rows,
    Count,
    Distinct,
    Sum,
    Min,
    Max,
    FloorOfAverage,
}

/// A function of `v` over the rows of a variable, or over all rows.
#[derive(Clone, Copy)]
pub struct Value(pub Function, pub Option<char>);

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = self.1.map(|name| format!("{name}.")).unwrap_or_default();
        match self.0 {
            Function::Plain => write!(f, "{of}v"),
            Function::First(offset) => write!(f, "FIRST({of}v, {offset})"),
            Function::Last(offset) => write!(f, "LAST({of}v, {offset})"),
            Function::Prev(offset) => write!(f, "PREV({of}v, {offset})"),
            Function::PrevOfFirst => write!(f, "PREV(FIRST({of}v))"),
            Function::Rows => write!(f, "COUNT({of}*)"),
            Function::Count => write!(f, "COUNT({of}v)"),
            Function::Distinct => write!(f, "COUNT(DISTINCT {of}v)"),
            Function::Sum => write!(f, "SUM({of}v)"),
            Function::Min => write!(f, "MIN({of}v)"),
            Function::Max => write!(f, "MAX({of}v)"),
            Function::FloorOfAverage => write!(f, "CAST(FLOOR(AVG({of}v)) AS BIGINT)"),
        }
    }
}

pub enum Condition {
    Between(Value, i64, i64),
    AtMost(Value, Value),
    IsNull(Value),
    And(Box<Condition>, Box<Condition>),
    Or(Box<Condition>, Box<Condition>),
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Between(value, low, high) => write!(f, "{value} BETWEEN {low} AND {high}"),
            Self::AtMost(left, right) => write!(f, "{left} <= {right}"),
            Self::IsNull(value) => write!(f, "{value} IS NULL"),
            Self::And(left, right) => write!(f, "({left} AND {right})"),
            Self::Or(left, right) => write!(f, "({left} OR {right})"),
        }
    }
}

#[derive(Clone, Copy)]
pub enum Skip {
    PastLast,
    Next,
    First(char),
    Last(char),
}

pub struct Clause {
    pub pattern: Pattern,
    pub conditions: Vec<(char, Condition)>,
    pub measures: Vec<Value>,
    pub skip: Skip,
    pub within_ms: Option<i64>,
}

/// Backtracking takes exponential time, so the model gives up on some patterns.
const STEPS_MAX: usize = 300_000;

struct Search<'s> {
    clause: &'s Clause,
    rows: &'s [Event],
    start: usize,
    /// The variable of each row from `start` on.
    labels: Vec<char>,
    steps: usize,
}

impl Search<'_> {
    fn rows_of(&self, variable: Option<char>) -> Vec<usize> {
        (self.start..).zip(&self.labels).filter(|(_, own)| variable.is_none_or(|name| name == **own)).map(|(at, _)| at).collect()
    }

    fn value(&self, Value(function, variable): Value) -> Option<i64> {
        let rows = self.rows_of(variable);
        let values: Vec<i64> = rows.iter().filter_map(|at| self.rows[*at].v).collect();
        let sum = values.iter().copied().reduce(|sum, value| sum + value);
        match function {
            Function::Plain => self.rows[*rows.last()?].v,
            Function::First(offset) => self.rows[*rows.get(offset)?].v,
            Function::Last(offset) => self.rows[*rows.iter().nth_back(offset)?].v,
            Function::Prev(offset) => self.rows[rows.last()?.checked_sub(offset)?].v,
            Function::PrevOfFirst => self.rows[rows.first()?.checked_sub(1)?].v,
            Function::Rows => Some(rows.len() as i64),
            Function::Count => Some(values.len() as i64),
            Function::Distinct => Some(std::collections::BTreeSet::from_iter(values).len() as i64),
            Function::Sum => sum,
            Function::Min => values.into_iter().min(),
            Function::Max => values.into_iter().max(),
            Function::FloorOfAverage => Some(sum?.div_euclid(values.len() as i64)),
        }
    }

    fn holds(&self, condition: &Condition) -> bool {
        match condition {
            Condition::Between(value, low, high) => self.value(*value).is_some_and(|value| (*low..=*high).contains(&value)),
            Condition::AtMost(left, right) => {
                self.value(*left).zip(self.value(*right)).is_some_and(|(left, right)| left <= right)
            }
            Condition::IsNull(value) => self.value(*value).is_none(),
            Condition::And(left, right) => self.holds(left) && self.holds(right),
            Condition::Or(left, right) => self.holds(left) || self.holds(right),
        }
    }

    /// Whether `pattern`, of which `done` repetitions are behind, and then `rest` match. If so, the labels are those of the match.
    fn matches(&mut self, pattern: &Pattern, done: u64, rest: &dyn Fn(&mut Self) -> bool) -> bool {
        self.steps += 1;
        match pattern {
            _ if self.steps > STEPS_MAX => false,
            Pattern::Variable(name) => {
                let Some(row) = self.rows.get(self.start + self.labels.len()) else { return false };
                self.labels.push(*name);
                let fits = self.clause.within_ms.is_none_or(|within| row.ms - self.rows[self.start].ms < within)
                    && self.clause.conditions.iter().all(|(own, condition)| own != name || self.holds(condition))
                    && rest(self);
                self.labels.pop_if(|_| !fits);
                fits
            }
            Pattern::Then(first, second) => self.matches(first, 0, &|it| it.matches(second, 0, rest)),
            Pattern::Or(first, second) => self.matches(first, 0, rest) || self.matches(second, 0, rest),
            Pattern::Repeat { body, min, max, is_greedy } => [*is_greedy, !is_greedy].into_iter().any(|repeats| match repeats {
                true => Some(done) != *max && self.matches(body, 0, &|it| it.matches(pattern, done + 1, rest)),
                false => done >= *min && rest(self),
            }),
        }
    }
}

impl Clause {
    /// The first and last id and the measures of each match, without those whose skip fails. `None` if it takes too long.
    pub fn matches(&self, rows: &[Event]) -> Option<Vec<String>> {
        let mut search = Search { clause: self, rows, start: 0, labels: Vec::new(), steps: 0 };
        let mut found = Vec::new();
        while search.start < rows.len() {
            search.labels.clear();
            let is_match = search.matches(&self.pattern, 0, &|_| true);
            let (start, end) = (search.start, search.start + search.labels.len());
            let next = match self.skip {
                Skip::PastLast => Some(end),
                Skip::Next => Some(start + 1),
                Skip::First(name) => search.rows_of(Some(name)).first().copied(),
                Skip::Last(name) => search.rows_of(Some(name)).last().copied(),
            };

            let next = next.filter(|next| is_match && *next > start);
            if next.is_some() {
                let measures = self.measures.iter().map(|value| search.value(*value));
                let values = [Some(rows[start].id), Some(rows[end - 1].id)].into_iter().chain(measures);
                found.push(Vec::from_iter(values.map(|value| value.map(|it| it.to_string()).unwrap_or_default())).join(" "));
            }
            search.start = next.unwrap_or(start + 1);
        }

        (search.steps <= STEPS_MAX).then_some(found)
    }
}

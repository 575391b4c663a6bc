//! What an earlier stage says about one table of a query.
//!
//! Neither sqlparser's tree nor DataFusion's plan has a place for that, so it crosses them as a [marker](super::marker) in an
//! alias: filters and projections pass through one, and no rule removes it. Only this file knows its spelling.

use datafusion::logical_expr::LogicalPlan;

use super::marker::marker;

/// Times are in µs, and 0 is for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableMark {
    /// From `STATE_TTL`, for the rows that a join keeps.
    RowTtl { ttl_us: i64 },
    /// From `STATE_TTL`, for the keys of a grouping, a Top-N or an OVER window. `offset` is where its SELECT begins.
    KeyTtl { ttl_us: i64, offset: usize },
    /// From `JOIN_ORDER`: the table's place among so many.
    JoinOrder { place: usize, count: usize },
    /// In a batch query, the table has its event time in this column.
    EventTime { column: usize },
}

impl TableMark {
    pub(crate) fn alias(self) -> String {
        let text = match self {
            Self::RowTtl { ttl_us } => format!("state_ttl {ttl_us}"),
            Self::KeyTtl { ttl_us, offset } => format!("key_ttl {ttl_us} {offset}"),
            Self::JoinOrder { place, count } => format!("join_order {place} {count}"),
            Self::EventTime { column } => format!("timed {column}"),
        };
        [marker!(""), &text].concat()
    }

    /// The mark that `plan` puts on its input, if it is such an alias.
    pub(crate) fn of(plan: &LogicalPlan) -> Option<Self> {
        let LogicalPlan::SubqueryAlias(alias) = plan else { return None };
        let words = Vec::from_iter(alias.alias.table().strip_prefix(marker!(""))?.split(' '));

        Some(match words[..] {
            ["state_ttl", ttl_us] => Self::RowTtl { ttl_us: ttl_us.parse().ok()? },
            ["key_ttl", ttl_us, offset] => Self::KeyTtl { ttl_us: ttl_us.parse().ok()?, offset: offset.parse().ok()? },
            ["join_order", place, count] => Self::JoinOrder { place: place.parse().ok()?, count: count.parse().ok()? },
            ["timed", column] => Self::EventTime { column: column.parse().ok()? },
            _ => return None,
        })
    }
}

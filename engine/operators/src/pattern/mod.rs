//! `MATCH_RECOGNIZE` over rows that arrive sorted within their partition. See `docs/design/ranks.md`.
//!
//! ```text
//! Pattern ─▶ Automaton
//! rows ─▶ Partition: finds where matches start and end, then replays each to classify its rows ─▶ measures
//!            ▲ │  conditions that read other rows, for all partitions at once
//!            │ ▼
//!          Matcher
//! ```

mod attempts;
mod automaton;
mod matcher;
mod migration;
mod operand;
mod operator;
mod partition;
mod predicate;
mod rows;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};

pub use automaton::{Automaton, Pattern};
pub use operator::MatchRecognize;
pub use predicate::{Predicate, Term};

use crate::aggregate::AggregateCall;
use crate::chain::FusedChain;
use crate::rank::{Clock, Partitioning};

/// The most variables in a pattern.
pub const VARIABLES_MAX: usize = 60;
/// The most different [operands](Operand) in the conditions of a pattern.
pub const OPERANDS_MAX: usize = 64;
/// The most partial matches in a partition. Those that the conditions can't tell apart count once.
const PARTIAL_MATCHES_MAX: usize = 10_000;
/// The most that one row may make of them, before equal ones are merged.
const SUCCESSORS_MAX: usize = 1 << 22;
/// The most bytes that they keep for their conditions.
const CONTEXT_BYTES_MAX: usize = 16 << 20;

/// A set of pattern variables, one bit for each.
pub type Variables = u64;

/// The parameters of [`MatchRecognize`]. It emits the measures.
#[derive(Clone, Debug, PartialEq)]
pub struct PatternPlan {
    pub by: Partitioning,
    pub clock: Clock,
    pub pattern: Pattern,
    pub variables: Vec<Variable>,
    /// What the conditions read.
    pub operands: Vec<Operand>,
    pub measures: Vec<Operand>,
    pub skip: Skip,
    /// The last row of a match is less than this after its first.
    pub within_us: Option<i64>,
    /// Whether the time of a match's last row is used as event time, so that the watermark must wait for the match.
    pub emits_event_time: bool,
}

impl PatternPlan {
    #[must_use]
    pub fn output_schema(&self) -> SchemaRef {
        Arc::new(Schema::new(self.measures.iter().map(|measure| measure.output.clone()).collect::<Vec<_>>()))
    }
}

/// A pattern variable. A row must meet both parts of its definition.
#[derive(Clone, Debug, PartialEq)]
pub struct Variable {
    /// A BOOLEAN column with the part that depends only on the row.
    pub flag: Option<usize>,
    pub condition: Option<Condition>,
}

/// The part of a definition that is computed for each partial match.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    /// Indexes into [`PatternPlan::operands`], ascending.
    pub operands: Vec<usize>,
    /// Takes rows of [`Condition::schema`], and returns the last column of those that pass.
    pub filter: FusedChain,
    /// The same test, if it is that simple.
    pub predicate: Option<Predicate>,
}

impl Condition {
    /// The operands `read`, then the row's number.
    #[must_use]
    pub fn schema(all: &[Operand], read: &[usize]) -> SchemaRef {
        let number = Arc::new(Field::new("partial match", DataType::UInt32, false));
        Arc::new(Schema::new(read.iter().map(|at| all[*at].output.clone()).chain([number]).collect::<Vec<_>>()))
    }
}

/// A value that is computed from the rows of some variables.
#[derive(Clone, Debug, PartialEq)]
pub struct Operand {
    pub variables: Variables,
    pub function: Function,
    pub output: FieldRef,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Function {
    First {
        column: usize,
        offset: u64,
    },
    Last {
        column: usize,
        offset: u64,
    },
    /// Functions that depend on an order break its ties by that of the match.
    Aggregate(AggregateCall),
    /// An aggregate whose arguments can fail. They are computed last, so that only its own rows can make them fail.
    Deferred {
        columns: Vec<usize>,
        /// From `columns` to the call's arguments, filter and order. It passes on one more column, a BIGINT.
        arguments: Box<FusedChain>,
        /// What `arguments` computes. Checkpoints store it.
        text: String,
        call: AggregateCall,
    },
}

impl Function {
    /// The input columns that it reads.
    #[must_use]
    pub fn columns(&self) -> Vec<usize> {
        match self {
            Self::First { column, .. } | Self::Last { column, .. } => vec![*column],
            Self::Deferred { columns, .. } => columns.clone(),
            Self::Aggregate(call) => {
                call.args.iter().chain(&call.filter).chain(call.order_by.iter().map(|(at, _)| at)).copied().collect()
            }
        }
    }
}

/// Where the next match may start: `AFTER MATCH SKIP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Skip {
    PastLastRow,
    ToNextRow,
    ToFirst(usize),
    ToLast(usize),
}

fn has(set: u64, member: usize) -> bool {
    set >> member & 1 == 1
}

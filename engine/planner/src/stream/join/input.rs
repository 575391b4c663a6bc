//! One input of a join, as the operator takes it: the key, then only the columns that must be stored.

use std::collections::BTreeSet;

use arrow::datatypes::Field;
use datafusion::common::DFSchema;
use datafusion::logical_expr::Expr;

use crate::error::Result;
use crate::expr::{column_at, plain_column};
use crate::operators::join::{Alone, JoinColumn, JoinSide};
use crate::optimize::join_condition::Condition;
use crate::stream::builder::Builder;
use crate::stream::properties::{ChangeKind, Stream};
use crate::stream::row_identity;
use crate::stream::sql_text::{Names, spell};

pub(crate) struct JoinInput {
    side: usize,
    /// The input as the query sees it.
    pub logical: Stream,
    /// The input as the operator sees it.
    pub placed: Stream,
    /// The index in `placed` of each column of `logical`. Out of range for unused columns.
    pub places: Vec<usize>,
    /// The columns of `placed` that tell its rows apart, if they change, and expire here or in a later operator.
    pub identity: Option<Vec<usize>>,
    /// The columns of `placed` that decide which partners a row has.
    pub compared: Vec<usize>,
    pub key_count: usize,
    pub value_count: usize,
    pub has_one_row_a_key: bool,
    /// For EXPLAIN: the columns of `logical` with their tables' names, and the key.
    pub qualified: Vec<String>,
    pub key_names: Vec<String>,
}

impl JoinInput {
    /// `is_shown`: whether the result includes this input's columns. `ttl_us`: its time to live.
    pub(crate) fn place(
        builder: &mut Builder<'_>,
        logical: Stream,
        side: usize,
        condition: &Condition,
        is_shown: bool,
        wants_late: bool,
        ttl_us: Option<i64>,
    ) -> Result<Self> {
        let schema = &logical.schema;
        let keys = &condition.keys[side];
        let plain: Vec<Option<usize>> = keys.iter().map(|key| schema.maybe_index_of_column(plain_column(key)?)).collect();
        let read = read_by(condition.residual.as_ref(), schema);

        let mut places = vec![0; schema.fields().len()];
        let mut values = Vec::new();
        let mut unread = Vec::new();
        for (at, field) in schema.fields().iter().enumerate() {
            // −0.0 and 0.0 are one key, and each row must keep its own value in the output.
            let may_differ = field.data_type().is_floating() || field.data_type().is_nested();
            match plain.iter().position(|key| *key == Some(at)) {
                Some(key) if !may_differ => places[at] = key,
                _ if is_shown || read.contains(&at) => values.push(at),
                _ => unread.push(at),
            }
        }

        let (whole, identity) = match ttl_us {
            Some(ttl_us) => row_identity::carry(builder, logical.clone(), ttl_us, |at| !unread.contains(&at))?,
            None if is_shown => row_identity::pass(builder, logical.clone())?,
            None => (logical.clone(), None),
        };

        let width = places.len();
        let added: Vec<usize> = identity.iter().flatten().copied().filter(|at| *at >= width || unread.contains(at)).collect();
        unread.retain(|at| !added.contains(at));
        values.extend(added);
        places.resize(whole.roles.len(), 0);

        let mut exprs = keys.clone();
        for at in values.iter().chain(&unread) {
            places[*at] = exprs.len();
            exprs.push(column_at(&whole.schema, *at));
        }

        if !wants_late {
            exprs.truncate(keys.len() + values.len());
        }

        let names: Vec<String> = (0..exprs.len()).map(|at| format!("__join{at}")).collect();
        let qualified = schema.iter().zip(&logical.shown).map(|((table, field), shown)| match table {
            Some(table) if !table.table().starts_with("__") && shown == field.name() => format!("{}.{shown}", table.table()),
            _ => shown.clone(),
        });
        let qualified: Vec<String> = qualified.collect();

        Ok(Self {
            side,
            placed: builder.columns(whole, exprs, &names)?,
            identity: identity.map(|columns| columns.into_iter().map(|at| places[at]).collect()),
            compared: (0..keys.len()).chain(read.iter().map(|at| places[*at])).collect(),
            places,
            key_count: keys.len(),
            value_count: values.len(),
            has_one_row_a_key: logical.unique_keys.iter().any(|unique| unique.iter().all(|at| plain.contains(&Some(*at)))),
            key_names: keys.iter().map(|key| spell(key, Names { schema, shown: &qualified })).collect(),
            qualified,
            logical,
        })
    }

    /// Where the operator finds column `at` of `logical`, and its name and physical type.
    pub(crate) fn column(&self, at: usize) -> (JoinColumn, Field) {
        let (column, field) = self.placed_column(self.places[at]);
        (column, field.with_name(self.logical.schema.field(at).name()))
    }

    /// Likewise for a column of `placed`.
    pub(crate) fn placed_column(&self, place: usize) -> (JoinColumn, Field) {
        let column = match place.checked_sub(self.key_count) {
            Some(value) => JoinColumn::Value(self.side, value),
            None => JoinColumn::Key(self.side, place),
        };
        (column, self.placed.base.field(place).as_ref().clone())
    }

    pub(crate) fn side(&self, alone: Alone, ttl_us: Option<i64>) -> JoinSide {
        let append_only = self.placed.kind == ChangeKind::Append;
        JoinSide { input: self.placed.base.inner().clone(), values: self.value_count, append_only, alone, ttl_us }
    }
}

/// The columns of one side that a condition reads.
pub(crate) fn read_by(condition: Option<&Expr>, side: &DFSchema) -> BTreeSet<usize> {
    condition.into_iter().flat_map(Expr::column_refs).filter_map(|column| side.maybe_index_of_column(column)).collect()
}

//! What a job does with the result of an aggregate whose argument is edited.
//!
//! The aggregate keeps its value only if the steps after it stay the same. From `min(price) * 100` to `min(price * 100)`, the stored
//! minimum would be in the wrong unit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;

use super::outline::{Entry, Outline};
use super::term::{Column, columns_read};

/// The numeric types in a term, and the casts to them. They follow from the type of the argument.
static TYPES: LazyLock<Regex> = LazyLock::new(|| {
    let number = r"(u?int\d+|float\d+|decimal\d+\(\d+,\d+\))";
    Regex::new(&format!(r"::?{number}|\bcast\(| as {number}\)")).expect("the pattern is a valid constant")
});

/// Terms that read the result. They name it by its position, so they don't depend on its argument.
#[derive(Default)]
pub(super) struct Uses {
    /// The columns of sinks and views, as table, column and term.
    columns: BTreeSet<[String; 3]>,
    /// Filters, and the conditions and orders of operators.
    conditions: BTreeSet<String>,
}

impl Uses {
    /// The uses of the call of `entry` at `position`. `other` is the same operator on the other side of the edit.
    pub(super) fn of(outline: &Outline<'_>, entry: &Entry, position: usize, other: &Entry) -> Self {
        let masked = with_masked_results(outline, entry, other);
        let result = format!("{}.{}", entry.descriptor.kind, mask(position));
        let has_result = |column: &Column| column.results.contains(result.as_str());
        let untyped = |term: &str| TYPES.replace_all(term, "").into_owned();

        let mut uses = Self::default();
        for reader in masked.entries() {
            let descriptor = &reader.descriptor;
            if let (Some(table), Some(input)) = (&descriptor.table, descriptor.inputs.first()) {
                let columns = input.columns.iter().zip(masked.node(reader.node).schema.fields());
                for (column, field) in columns.filter(|(column, _)| has_result(column)) {
                    uses.columns.insert([table.clone(), field.name().clone(), untyped(&column.term)]);
                }
            }

            for (term, (condition, columns)) in descriptor.inputs.iter().flat_map(|input| &input.filters) {
                if columns_read(condition, columns).into_iter().any(has_result) {
                    uses.conditions.insert(untyped(term));
                }
            }

            let parameters = descriptor.parameters.iter().map(|(_, value)| value.as_str());
            let texts = parameters.chain(descriptor.inputs.iter().map(|input| &*input.base));
            uses.conditions.extend(texts.filter(|text| text.contains(&result)).map(untyped));
        }
        uses
    }

    /// Whether the result reaches the same columns in the same way. Conditions may come or go, but none is replaced.
    pub(super) fn continue_in(&self, new: &Self) -> bool {
        let has_same_conditions = self.conditions.is_subset(&new.conditions) || new.conditions.is_subset(&self.conditions);
        !self.columns.is_empty() && self.columns == new.columns && has_same_conditions
    }
}

fn mask(position: usize) -> String {
    format!("edited[{position}]")
}

/// Describes the job again, without the arguments of those calls of `entry` that `other` lacks. Ids are kinds, as the readers of
/// an edited call may have no partners.
fn with_masked_results<'j>(outline: &Outline<'j>, entry: &Entry, other: &Entry) -> Outline<'j> {
    let unchanged = other.descriptor.call_terms();
    Outline::new(outline.job, &BTreeMap::new(), &mut |entries| {
        for one in entries {
            one.descriptor.kind.clone_into(&mut one.id);
            if one.node != entry.node {
                continue;
            }
            for (position, call) in entry.descriptor.calls.iter().enumerate() {
                if !unchanged.contains(&call.text(&entry.descriptor.inputs[0])) {
                    one.descriptor.rename_result(position, mask(position));
                }
            }
        }
    })
}

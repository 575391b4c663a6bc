//! The columns that `*` stands for, after its `EXCEPT`, `EXCLUDE` and `REPLACE`.

use sqlparser::ast::{ExcludeSelectItem, Expr, Ident, WildcardAdditionalOptions};

use crate::parse::names;

/// A column of FROM.
#[derive(Clone)]
pub(crate) struct Column {
    pub name: String,
    pub value: Expr,
    /// Whether USING or NATURAL joins on it.
    pub is_common: bool,
}

/// `None` leaves `*` to the planner, which reports unknown names. So does a job with any option: its columns must keep the order
/// that the planner has always given them, as an INSERT goes by position.
pub(crate) fn listed(options: &WildcardAdditionalOptions, mut columns: Vec<Column>, is_batch: bool) -> Option<Vec<Column>> {
    if !is_batch && *options != WildcardAdditionalOptions::default() {
        return None;
    }

    let excepted = options.opt_except.iter().flat_map(|all| std::iter::once(&all.first_element).chain(&all.additional_elements));
    let excluded = match &options.opt_exclude {
        Some(ExcludeSelectItem::Single(one)) => std::slice::from_ref(one),
        Some(ExcludeSelectItem::Multiple(all)) => all,
        None => &[],
    };

    let excluded = excluded.iter().map(|name| names::last_ident(name).filter(|_| name.0.len() == 1));
    for name in excepted.map(Some).chain(excluded) {
        columns.remove(position(name?, &columns)?);
    }

    for one in options.opt_replace.iter().flat_map(|all| &all.items) {
        let at = position(&one.column_name, &columns)?;
        columns[at].value = one.expr.clone();
    }

    Some(columns)
}

/// The one column of that name.
pub(crate) fn position(name: &Ident, columns: &[Column]) -> Option<usize> {
    let at = names::position(name, columns.iter().map(|column| column.name.as_str()))?;
    (columns.iter().filter(|column| column.name == columns[at].name).count() == 1).then_some(at)
}

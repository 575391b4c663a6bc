//! In batch queries, WHERE and later columns may use an alias of the select list, unless a column has that name.

use std::collections::HashMap;
use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Query, SelectItem, VisitMut};

use super::Choice;
use crate::parse::{names, walk};

/// The size limit for inlining an aliased expression. Each alias that uses another twice doubles the size.
const ALIASED_BYTES_MAX: usize = 16 << 10;

/// Offers the value of an alias wherever its name is used.
pub(crate) fn offer(query: &mut Query) {
    let _: ControlFlow<()> = walk::selects_mut(query, |select| {
        let mut values = HashMap::new();
        for item in &mut select.projection {
            offer_in(item, &values)?;
            if let SelectItem::ExprWithAlias { expr, alias } = item
                && can_be_repeated(expr, &alias.value)
            {
                values.entry(alias.value.to_lowercase()).or_insert_with(|| Expr::Nested(Box::new(expr.clone())));
            }
        }
        offer_in(&mut select.selection, &values)
    });
}

fn offer_in(node: &mut impl VisitMut, values: &HashMap<String, Expr>) -> ControlFlow<()> {
    walk::outer_expressions_mut(node, |expr| {
        if let Expr::Identifier(name) = expr
            && let Some(value) = values.get(&name.value.to_lowercase())
        {
            *expr = Choice::Fallback.between(expr.clone(), std::slice::from_ref(value));
        }
        ControlFlow::Continue(())
    })
}

/// Whether `value` is small, the same each time, and doesn't read a column with the name of its alias.
fn can_be_repeated(value: &mut Expr, alias: &str) -> bool {
    let is_random = |part: &Expr| match part {
        Expr::Function(call) if ["rand", "random", "uuid"].contains(&names::last(&call.name).to_lowercase().as_str()) => {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    };

    let is_own_name = |part: &mut Expr| match part {
        Expr::Identifier(name) if name.value.eq_ignore_ascii_case(alias) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };

    walk::expressions(value, is_random).is_continue()
        && walk::outer_expressions_mut(value, is_own_name).is_continue()
        && value.to_string().len() <= ALIASED_BYTES_MAX
}

//! Clauses that refer to the select list: `ORDER BY ALL`, and an alias in WHERE or in a later column.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, OrderByExpr, OrderByKind, Query, Select, SelectItem, Statement, Value, VisitMut, VisitorMut};

use crate::error::Result;
use crate::parse::walk;

/// The size limit for inlining an aliased expression. Each alias that uses another twice doubles the size.
const ALIASED_BYTES_MAX: usize = 16 << 10;

/// Writes `ORDER BY ALL` of the outermost query as positions. `columns` names the columns of a query.
pub(crate) fn order_by_all(query: &mut Query, columns: impl FnOnce(&Query) -> Result<Vec<String>>) -> Result<()> {
    let Some(OrderByKind::Expressions(keys)) = query.order_by.as_ref().map(|order| &order.kind) else { return Ok(()) };
    let [key @ OrderByExpr { expr: Expr::Identifier(word), .. }] = keys.as_slice() else { return Ok(()) };
    if word.quote_style.is_some() || !word.value.eq_ignore_ascii_case("all") {
        return Ok(());
    }
    let columns = columns(&Query { order_by: None, ..query.clone() })?;
    if columns.iter().any(|name| name.eq_ignore_ascii_case("all")) {
        return Ok(());
    }
    let position = |at: usize| Expr::Value(Value::Number(at.to_string(), false).with_span(word.span));
    let keys = (1..=columns.len()).map(|at| OrderByExpr { expr: position(at), ..key.clone() }).collect();
    if let Some(order) = &mut query.order_by {
        order.kind = OrderByKind::Expressions(keys);
    }
    Ok(())
}

/// Inlines the alias `name`, which is not a column, within its SELECT. Returns `None` unless exactly one SELECT uses it that way,
/// since in another the name might be a column.
pub(crate) fn with_alias_replaced(statement: &Statement, name: &str) -> Option<Statement> {
    let (mut statement, mut selects) = (statement.clone(), Selects { name, changed: 0 });
    let _: ControlFlow<()> = walk::tree_mut(&mut statement, &mut selects);
    (selects.changed == 1).then_some(statement)
}

struct Selects<'a> {
    name: &'a str,
    changed: usize,
}

impl VisitorMut for Selects<'_> {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let mut uses: Option<Uses<'_>> = None;
        for item in &mut select.projection {
            match (&mut uses, &*item) {
                (Some(uses), _) => uses.replace_in(item)?,
                (None, SelectItem::ExprWithAlias { expr, alias }) if alias.value.eq_ignore_ascii_case(self.name) => {
                    let text = expr.to_string().to_lowercase();
                    let differs_each_time = ["rand(", "random(", "uuid("].iter().any(|call| text.contains(call));
                    let mut own = Uses { name: self.name, value: expr.clone(), count: 0 };
                    own.replace_in(&mut expr.clone())?;
                    uses = Some(own).filter(|own| own.count == 0 && !differs_each_time && text.len() <= ALIASED_BYTES_MAX);
                }
                (None, _) => {}
            }
        }
        if let Some(uses) = &mut uses {
            uses.replace_in(&mut select.selection)?;
            self.changed += usize::from(uses.count > 0);
        }
        ControlFlow::Continue(())
    }
}

/// Replaces a name, except in subqueries.
struct Uses<'a> {
    name: &'a str,
    value: Expr,
    count: usize,
}

impl Uses<'_> {
    fn replace_in(&mut self, node: &mut impl VisitMut) -> ControlFlow<()> {
        walk::outer_expressions_mut(node, |expr| {
            if matches!(expr, Expr::Identifier(name) if name.value.eq_ignore_ascii_case(self.name)) {
                *expr = Expr::Nested(Box::new(self.value.clone()));
                self.count += 1;
            }
            ControlFlow::Continue(())
        })
    }
}

//! `WINDOW w AS (…)`: inlines the window definition into each `OVER`. DataFusion ignores the name in `OVER (w ORDER BY …)`.

use std::ops::ControlFlow;

use sqlparser::ast::{
    Expr, Ident, NamedWindowDefinition, NamedWindowExpr, Query, Select, SetExpr, VisitMut, WindowFrame, WindowSpec, WindowType,
};

use crate::error::{Code, Diagnostic, Result};
use crate::parse::tokens::span_of;
use crate::parse::{names, walk};

/// Functions that no frame applies to.
const WITHOUT_FRAME: [&str; 8] = ["row_number", "rank", "dense_rank", "percent_rank", "cume_dist", "ntile", "lag", "lead"];

/// Subqueries have been rewritten before, so none of their names is left.
pub(crate) fn rewrite(select: &mut Select) -> Result<()> {
    for at in 0..select.named_window.len() {
        let earlier = &select.named_window[..at];
        let whole = match &select.named_window[at].1 {
            NamedWindowExpr::NamedWindow(name) => find(name, earlier)?,
            NamedWindowExpr::WindowSpec(spec) => extended(spec, earlier)?,
        };
        select.named_window[at].1 = NamedWindowExpr::WindowSpec(whole);
    }

    write_out(&mut select.projection, &select.named_window)?;
    write_out(&mut select.qualify, &select.named_window)
}

/// Like `rewrite`, for ORDER BY, which sees the windows of its SELECT.
pub(crate) fn rewrite_order(query: &mut Query) -> Result<()> {
    let windows = if let SetExpr::Select(select) = query.body.as_ref() { select.named_window.as_slice() } else { &[] };
    write_out(&mut query.order_by, windows)
}

fn write_out(node: &mut impl VisitMut, windows: &[NamedWindowDefinition]) -> Result<()> {
    let one = |expr: &mut Expr| -> Result<()> {
        let Expr::Function(function) = expr else { return Ok(()) };
        let mut spec = match &function.over {
            Some(WindowType::NamedWindow(name)) => find(name, windows)?,
            Some(WindowType::WindowSpec(spec)) => extended(spec, windows)?,
            None => return Ok(()),
        };

        // DataFusion would default to ROWS if it considers the order unique, as it wrongly does after UNNEST.
        if !spec.order_by.is_empty() && !WITHOUT_FRAME.contains(&names::last(&function.name).to_lowercase().as_str()) {
            spec.window_frame.get_or_insert_with(WindowFrame::default);
        }
        function.over = Some(WindowType::WindowSpec(spec));
        Ok(())
    };

    let flow = walk::expressions_mut(node, |expr| one(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue));
    flow.break_value().map_or(Ok(()), Err)
}

fn find(name: &Ident, windows: &[NamedWindowDefinition]) -> Result<WindowSpec> {
    match names::resolve(name, windows.iter().map(|window| window.0.value.as_str()))?.map(|at| &windows[at].1) {
        Some(NamedWindowExpr::WindowSpec(spec)) => Ok(spec.clone()),
        _ => Err(Diagnostic::new(Code::UnsupportedOver, format!("window `{}` does not exist", name.value))
            .at(span_of(name.span))
            .hint(format!("define it in this SELECT, before any window that uses it: WINDOW {name} AS (…)"))),
    }
}

/// `spec` with the parts of the window that it names.
fn extended(spec: &WindowSpec, windows: &[NamedWindowDefinition]) -> Result<WindowSpec> {
    let Some(name) = &spec.window_name else { return Ok(spec.clone()) };
    let mut whole = find(name, windows)?;
    let has_two_orders = !whole.order_by.is_empty() && !spec.order_by.is_empty();
    if !spec.partition_by.is_empty() || has_two_orders || (whole.window_frame.is_some() && spec.window_frame.is_some()) {
        let message = format!("cannot override the partitioning, order or frame of window `{}`", name.value);
        return Err(Diagnostic::new(Code::UnsupportedOver, message)
            .at(span_of(name.span))
            .hint("write the full window definition"));
    }

    whole.order_by.extend(spec.order_by.iter().cloned());
    whole.window_frame = whole.window_frame.or_else(|| spec.window_frame.clone());
    Ok(whole)
}

//! Plans `TUMBLE`, `HOP` and `CUMULATE`. A window stays pending, since the aggregation above may assign it itself.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use super::builder::Builder;
use super::emission::Emission;
use super::properties::{PendingWindow, Stream, TimeRole, WindowId};
use crate::bind::windows::window_call::WindowTvf;
use crate::error::{Code, Diagnostic, Result};
use crate::expr::plain_column;
use crate::ids::NodeId;
use crate::operators::window::{WINDOW_TIME_BEFORE_END_US, WindowAssign, WindowKind, WindowTime};
use crate::runtime::graph::Route;
use crate::stream::op::StreamOp;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;

impl Builder<'_> {
    pub(crate) fn window(&mut self, node: &WindowTvf) -> Result<Stream> {
        let input = self.build(&node.input, &Emission::default())?;
        let mut input = if input.window.is_some() { self.materialize(input)? } else { input };
        let Some(time) = plain_column(&node.time).and_then(|c| input.schema.maybe_index_of_column(c)) else {
            return Err(Diagnostic::new(Code::Internal, "the window's time column is missing").at(node.span));
        };

        let role = input.roles[time];
        let mut untimed = None;
        let is_processing = match role {
            TimeRole::Processing => true,
            TimeRole::Event | TimeRole::PaddedEvent => false,
            TimeRole::WindowTime(id) => id.is_processing,
            TimeRole::None | TimeRole::WindowStart(_) | TimeRole::WindowEnd(_) | TimeRole::Window(_) => {
                let name = &node.time_name;
                let is_joined = self
                    .plan
                    .upstream(input.node, |_| true)
                    .any(|node| matches!(node.op, StreamOp::Join(_) | StreamOp::CrossJoin(_) | StreamOp::DeltaJoin(_)));
                let hint = if role == TimeRole::None && is_joined {
                    "a regular join does not preserve event time; use an interval, window, temporal or lookup join".into()
                } else if role == TimeRole::None {
                    format!("declare WATERMARK FOR {name} AS {name} - INTERVAL '5' SECOND in its CREATE TABLE, or use PROCTIME()")
                } else {
                    "use the inner window's window_time".into()
                };

                let what = format!("`{name}` is not a time attribute, so its windows never close");
                untimed = Some(Diagnostic::new(Code::NoTimeAttribute, what).at(node.span.unwrap_or(self.statement)).hint(hint));
                input = super::untimed_windows::without_null_times(input, &node.time);
                false
            }
        };

        let number = self.next_window;
        self.next_window += 1;

        let is_cumulative = matches!(node.spec.kind(), WindowKind::Cumulate { .. });
        let length_us = match node.spec.kind() {
            WindowKind::Tumble { size } | WindowKind::Hop { size, .. } if (size.months, size.days) == (0, 0) => Some(size.micros),
            _ => None,
        };
        let id = WindowId { number, is_processing, is_cumulative, length_us, session: None };

        let mut roles = input.roles.clone();
        for r in &mut roles {
            // The columns of an earlier window lose their time roles.
            if matches!(r, TimeRole::WindowStart(_) | TimeRole::WindowEnd(_) | TimeRole::WindowTime(_) | TimeRole::Window(_)) {
                *r = TimeRole::None;
            }
        }

        let bounds = [TimeRole::WindowStart(id), TimeRole::WindowEnd(id), TimeRole::WindowTime(id)];
        roles.extend(if untimed.is_some() { [TimeRole::None; 3] } else { bounds });

        let output = datafusion::logical_expr::UserDefinedLogicalNodeCore::schema(node).clone();
        input.window = Some(PendingWindow {
            id,
            spec: node.spec,
            before: std::mem::take(&mut input.steps),
            notes: std::mem::take(&mut input.notes),
            shown: input.shown.clone(),
            input: input.schema.clone(),
            time,
            output: output.clone(),
        });

        input.shown.extend(["window_start", "window_end", "window_time"].map(str::to_owned));
        input.unique_keys.clear();
        input.schema = output;
        input.roles = roles;

        if let Some(note) = untimed {
            input = self.materialize(input)?;
            super::untimed_windows::accept(self, input.node, note)?;
        }

        Ok(input)
    }
}

/// Places a pending window as an operator of its own. The columns are `window.output`'s.
pub(crate) fn assign(builder: &mut Builder<'_>, placed: &Stream, window: &PendingWindow) -> Result<(NodeId, SchemaRef)> {
    let input: SchemaRef = Arc::new(placed.base.as_arrow().clone());
    let time = if window.id.is_processing { WindowTime::Processing } else { WindowTime::Column(window.time) };
    let operator = WindowAssign::new(&input, time, window.spec).map_err(|e| e.at(builder.statement))?;
    let schema = operator.schema().clone();
    let spec = window.spec;

    let info = NodeInfo::default().changes(placed.kind).detail(spec.to_string()).time(window.shown[window.time].clone());
    let edge = Edge { from: placed.node, port: placed.port, route: Route::Local };
    let node = builder.add(StreamOp::WindowAssign { input, time, spec }, vec![edge], schema.clone(), info);
    Ok((node, schema))
}

/// One of the columns `keys` from which the start of their window follows, and how long after that start it is.
pub(crate) fn start_of(roles: &[TimeRole], keys: impl Iterator<Item = usize>) -> Option<(usize, i64)> {
    let after_us = |key: usize| match roles[key] {
        TimeRole::WindowStart(_) => Some(0),
        TimeRole::WindowEnd(id) => id.length_us,
        TimeRole::WindowTime(id) => Some(id.length_us? - WINDOW_TIME_BEFORE_END_US),
        _ => None,
    };
    keys.filter_map(|key| Some((key, after_us(key)?))).min_by_key(|(_, after_us)| *after_us)
}

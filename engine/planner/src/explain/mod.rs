//! EXPLAIN: each node's operation, change kind, keys, time columns, state and input routing.

pub(crate) mod analyze;
pub(crate) mod fingerprint;
pub(crate) mod structure;

use std::fmt::Write as _;

use serde::Serialize;

use self::analyze::Measured;
use crate::ids::NodeId;
use crate::operators::chain::PLACE_COLUMNS;
use crate::parse::types::sql_name;
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::plan::Edge;
use crate::stream::plan::StateBound;
use crate::stream::plan::StreamNode;
use crate::stream::plan::StreamPlan;
use crate::stream::properties::ChangeKind;

/// The maximum line length in a DOT node, to keep the diagram readable.
const DOT_CHARACTERS_MAX: usize = 80;

/// The output format of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExplainFormat {
    /// A human-readable tree.
    Text,
    /// Machine-readable JSON.
    Json,
    /// For Graphviz.
    Dot,
}

#[derive(Serialize)]
struct JsonNode<'a> {
    id: u32,
    name: &'a str,
    kind: &'a str,
    inputs: Vec<JsonInput>,
    changelog: &'a str,
    keys: &'a [String],
    time: Option<&'a str>,
    state: Option<String>,
    bounded: Option<bool>,
    bound: String,
    details: Vec<String>,
    columns: Vec<JsonColumn>,
    #[serde(skip_serializing_if = "Option::is_none")]
    measured: Option<&'a Measured>,
}

#[derive(Serialize)]
struct JsonInput {
    from: u32,
    port: usize,
    exchange: String,
}

#[derive(Serialize)]
struct JsonColumn {
    name: String,
    r#type: String,
    nullable: bool,
}

fn changelog(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Append => "append-only",
        ChangeKind::Retract => "retract",
    }
}

fn column_name(node: &StreamNode, column: usize) -> String {
    node.text.shown.get(column).cloned().unwrap_or_else(|| node.schema.field(column).name().clone())
}

fn details(node: &StreamNode) -> impl Iterator<Item = String> {
    node.text.details.iter().map(ToString::to_string).chain(node.text.reasons.iter().cloned())
}

fn bound_text(node: &StreamNode) -> String {
    match node.bound {
        StateBound::None => "none".into(),
        StateBound::Watermark | StateBound::Fixed => format!("bounded: {}", node.text.retention),
        StateBound::Keys => format!("unbounded: {}", node.text.retention),
    }
}

fn route(plan: &StreamPlan, edge: &Edge) -> String {
    match &edge.route {
        Route::Local => "local".into(),
        Route::Single => "single core".into(),
        Route::Hash(columns) => {
            // Late and rejected rows have columns of their own, and are never exchanged by key.
            let names: Vec<String> = columns.iter().map(|column| column_name(&plan[edge.from], *column)).collect();
            format!("hash({})", names.join(", "))
        }
    }
}

fn port(port: usize) -> &'static str {
    match port {
        crate::operators::PORT_LATE => " (late rows)",
        crate::operators::PORT_REJECTED => " (rejected rows)",
        _ => "",
    }
}

/// What EXPLAIN prints.
#[derive(Clone, Copy)]
pub(crate) struct Explanation<'a> {
    pub plan: &'a StreamPlan,
    /// The rules of later plan versions that would change the plan.
    pub withheld: &'a [PlanRule],
    /// One for each node after EXPLAIN ANALYZE, otherwise empty.
    pub measured: &'a [Measured],
}

impl Explanation<'_> {
    pub(crate) fn render(self, format: ExplainFormat) -> String {
        match format {
            ExplainFormat::Text => self.text(),
            ExplainFormat::Json => self.json(),
            ExplainFormat::Dot => self.dot(),
        }
    }

    /// The lines below a node's name.
    fn lines(self, id: NodeId) -> Vec<String> {
        let node = &self.plan[id];
        let text = &self.plan[id].text;
        let keys = (!text.keys.is_empty()).then(|| format!("keys: {}", text.keys.join(", ")));
        let time = text.time.as_ref().map(|time| format!("time: {time}"));
        let state = text.state.as_ref().map(|state| format!("state: {state}; {}", bound_text(node)));
        let measured = self.measured.get(id.0 as usize).into_iter().flat_map(|measured| measured.lines(node.inputs.len()));
        details(node).chain(keys).chain(time).chain(state).chain(measured).collect()
    }

    fn text(self) -> String {
        let mut out = String::new();
        let mut seen = vec![false; self.plan.nodes.len()];
        for id in self.plan.outputs() {
            self.tree(id, 0, "", &mut seen, &mut out);
        }

        for rule in self.withheld {
            let _ = writeln!(out, "withheld rule: {rule}");
        }

        out
    }

    fn tree(self, id: NodeId, depth: usize, arrived: &str, seen: &mut [bool], out: &mut String) {
        let node = &self.plan[id];
        let pad = "  ".repeat(depth);
        if std::mem::replace(&mut seen[id.0 as usize], true) {
            let _ = writeln!(out, "{pad}{}{arrived}  (shown above)", node.name);
            return;
        }

        let _ = writeln!(out, "{pad}{}{arrived}  [{}]", node.name, changelog(node.changes));
        for line in self.lines(id) {
            let _ = writeln!(out, "{pad}  · {line}");
        }

        for input in &node.inputs {
            let how = match &input.route {
                Route::Local => port(input.port).to_owned(),
                Route::Single | Route::Hash(_) => format!("  ⇐ exchange {}{}", route(self.plan, input), port(input.port)),
            };
            self.tree(input.from, depth + 1, &how, seen, out);
        }
    }

    fn json(self) -> String {
        let nodes: Vec<JsonNode<'_>> = self
            .plan
            .iter()
            .map(|(id, node)| JsonNode {
                id: id.0,
                name: &node.name,
                kind: node.op.kind(),
                inputs: node
                    .inputs
                    .iter()
                    .map(|input| JsonInput { from: input.from.0, port: input.port, exchange: route(self.plan, input) })
                    .collect(),
                changelog: changelog(node.changes),
                keys: &node.text.keys,
                time: node.text.time.as_deref(),
                state: node.text.state.as_ref().map(ToString::to_string),
                bounded: node.is_stateful().then_some(node.bound != StateBound::Keys),
                bound: bound_text(node),
                details: details(node).collect(),
                measured: self.measured.get(id.0 as usize),
                columns: node
                    .schema
                    .fields()
                    .iter()
                    .enumerate()
                    .filter(|(_, f)| !PLACE_COLUMNS.contains(&f.name().as_str()))
                    .map(|(column, f)| JsonColumn {
                        name: column_name(node, column),
                        r#type: sql_name(f),
                        nullable: f.is_nullable(),
                    })
                    .collect(),
            })
            .collect();

        let mut json = serde_json::json!({ "nodes": nodes });
        if !self.withheld.is_empty() {
            json["withheld_rules"] = self.withheld.iter().map(|rule| rule.name()).collect();
        }

        format!("{json:#}")
    }

    fn dot(self) -> String {
        let quote = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"");
        let mut out = String::from("digraph job {\n  rankdir=BT;\n  node [shape=box, fontname=\"monospace\", fontsize=10];\n");
        for (id, node) in self.plan.iter() {
            let mut label = format!("{}\\n{}", quote(&node.name), changelog(node.changes));
            for line in self.lines(id) {
                let short: String = line.chars().take(DOT_CHARACTERS_MAX).collect();
                let more = if short.len() < line.len() { "…" } else { "" };
                let _ = write!(label, "\\n{}{more}", quote(&short));
            }
            let _ = writeln!(out, "  n{id} [label=\"{label}\"];");
        }

        for (id, node) in self.plan.iter() {
            for input in &node.inputs {
                let _ = writeln!(
                    out,
                    "  n{} -> n{id} [label=\"{}{}\"];",
                    input.from,
                    quote(&route(self.plan, input)),
                    port(input.port)
                );
            }
        }

        for rule in self.withheld {
            let _ = writeln!(out, "  // withheld rule: {rule}");
        }
        out.push_str("}\n");
        out
    }
}

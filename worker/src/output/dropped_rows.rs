//! Warns at the end of a job that dropped more rows than it kept, which is rarely intended.

use serde_json::json;
use tiderace_engine::error::Code;
use tiderace_engine::operators::LastRejected;
use tiderace_engine::runtime::{JobProgress, NodeProgress};
use tiderace_node::text::unit;

use crate::args::LogFormat;
use crate::output::progress::grouped;

/// The nodes that dropped more rows than they kept; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeftOut(Vec<NodeDrops>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeDrops {
    name: String,
    rows_in: u64,
    /// Row counts by cause, largest first.
    causes: Vec<(Code, u64)>,
    /// The last row of each cause, as far as it is known.
    examples: Vec<LastRejected>,
}

impl NodeDrops {
    fn of(node: &NodeProgress) -> Self {
        let mut causes = node.rejected.clone();
        if node.late_rows > 0 {
            causes.push((Code::LateRow, node.late_rows));
        }
        causes.sort_by_key(|(code, rows)| (std::cmp::Reverse(*rows), *code));
        Self { name: node.name.clone(), rows_in: node.rows_in, causes, examples: node.last_rejected.clone() }
    }

    fn rows(&self) -> u64 {
        self.causes.iter().map(|(_, rows)| rows).sum()
    }

    /// `bids.csv, line 7: field 'price': …`
    fn example(&self, code: Code) -> Option<String> {
        let one = self.examples.iter().find(|one| one.code == code)?;
        let line = one.position.map(|line| format!(", {} {line}", unit(&one.origin))).unwrap_or_default();
        Some(format!("{}{line}: {}", one.origin, one.message))
    }
}

impl LeftOut {
    /// The nodes to warn of.
    pub fn of(progress: &JobProgress) -> Option<Self> {
        let nodes = progress.nodes.iter().map(NodeDrops::of);
        let nodes: Vec<_> =
            nodes.filter(|node| node.rows() > 0 && node.rows() > node.rows_in.saturating_sub(node.rows())).collect();
        (!nodes.is_empty()).then_some(Self(nodes))
    }

    /// As text or as one JSON line per node.
    pub fn render(&self, format: LogFormat) -> String {
        let each = self.0.iter().map(|node| match format {
            LogFormat::Text => text(node),
            LogFormat::Json => {
                let causes: Vec<_> = node
                    .causes
                    .iter()
                    .map(|(code, rows)| json!({"code": code.to_string(), "rows": rows, "example": node.example(*code)}))
                    .collect();
                let rows = node.rows();
                let rows_in = node.rows_in;
                let line = json!({"level": "warn", "event": "left_out", "name": node.name, "rows": rows, "rows_in": rows_in, "causes": causes});
                format!("{line}\n")
            }
        });
        each.collect()
    }
}

fn text(node: &NodeDrops) -> String {
    let dropped = grouped(node.rows());
    let all = grouped(node.rows_in);
    let mut text = format!("warning: {} dropped most of its input ({dropped} of {all} rows)\n", node.name);
    for (code, rows) in &node.causes {
        text.push_str(&format!("  {} with {code} {}\n", grouped(*rows), code.title()));
        if let Some(example) = node.example(*code) {
            text.push_str(&format!("    for example {example}\n"));
        }
    }

    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::time::Duration;

    use tiderace_engine::ids::{Epoch, NodeId};
    use tiderace_engine::runtime::NodeKind;

    use super::*;

    fn progress(rows_in: u64, rejected: u64, late_rows: u64) -> JobProgress {
        let example = LastRejected {
            code: Code::FieldType,
            message: "invalid price".to_owned(),
            origin: "bids.csv".to_owned(),
            position: Some(7),
        };

        let mut node = NodeProgress::new(NodeId(0), "bids", NodeKind::Source);
        node.rejected = if rejected > 0 { vec![(Code::FieldType, rejected)] } else { vec![] };
        node.rows_in = rows_in;
        node.late_rows = late_rows;
        node.last_rejected = vec![example];
        JobProgress { nodes: vec![node], cores: vec![], epoch: Epoch(1), elapsed: Duration::ZERO, finished: true }
    }

    #[test]
    fn only_what_lost_most_is_warned_of() {
        assert_eq!(LeftOut::of(&progress(0, 0, 0)), None);
        assert_eq!(LeftOut::of(&progress(2000, 1000, 0)), None);

        let warning = LeftOut::of(&progress(2000, 1000, 1)).unwrap();
        insta::assert_snapshot!(warning.render(LogFormat::Text), @r"
        warning: bids dropped most of its input (1 001 of 2 000 rows)
          1 000 with TR-3105 Field type mismatch
            for example bids.csv, line 7: invalid price
          1 with TR-2007 Late row
        ");

        let line: serde_json::Value = serde_json::from_str(&warning.render(LogFormat::Json)).unwrap();
        assert_eq!((&line["rows"], &line["causes"][0]["code"]), (&1001.into(), &"TR-3105".into()));
    }
}

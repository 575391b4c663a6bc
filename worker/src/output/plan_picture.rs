//! A plan as a picture: nodes in rows from sources down to sinks, an arrow for each edge.

use std::fmt::Write;

use serde::Deserialize;

/// Sizes in pixels: a character, a line, and the margins around boxes.
const CHARACTER: usize = 7;
const LINE: usize = 17;
const PADDING: usize = 10;
const GAP_X: usize = 36;
const GAP_Y: usize = 56;
/// Longer lines of a box are wrapped.
const CHARACTERS_MAX: usize = 56;
/// The prefix of a continuation line.
const INDENT: &str = "  ";
/// The line limit of a box; a node's full details appear in the page's table and the box's tooltip.
const LINES_MAX: usize = 12;

/// The classes of boxes, and their meaning.
const LEGEND: [(&str, &str); 5] = [
    ("source", "source"),
    ("sink", "sink"),
    ("", "stateless"),
    ("state", "bounded state"),
    ("unbounded", "state grows with the input"),
];
const ARROW_LEGEND: &str = "thick arrow: rows are shuffled between cores";

const STYLE: &str = "\
svg{font:12px ui-monospace,Menlo,Consolas,monospace;background:#fff}
text{fill:#1f2328;white-space:pre}
.name{font-weight:700}
.quiet{fill:#59636e}
rect{fill:#f6f8fa;stroke:#8c959f;rx:6}
.source rect{fill:#dafbe1;stroke:#1a7f37}
.sink rect{fill:#ddf4ff;stroke:#0969da}
.state rect{fill:#fff8c5;stroke:#9a6700}
.unbounded rect{fill:#ffebe9;stroke:#cf222e}
path{fill:none;stroke:#59636e;stroke-width:1.5}
.exchange{stroke-width:3}
marker path{fill:#59636e;stroke:none}";

/// The JSON output of `explain`.
#[derive(Debug, Deserialize)]
struct Plan {
    nodes: Vec<Node>,
}

#[derive(Debug, Deserialize)]
struct Node {
    id: usize,
    name: String,
    kind: String,
    changelog: String,
    details: Vec<String>,
    keys: Vec<String>,
    time: Option<String>,
    state: Option<String>,
    bound: String,
    bounded: Option<bool>,
    columns: Vec<Column>,
    inputs: Vec<Input>,
}

#[derive(Debug, Deserialize)]
struct Column {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    nullable: bool,
}

#[derive(Debug, Deserialize)]
struct Input {
    from: usize,
    exchange: String,
}

/// A node's position.
#[derive(Clone, Debug, Default)]
struct NodeBox {
    lines: Vec<String>,
    x: usize,
    y: usize,
    width: usize,
    height: usize,
}

impl Node {
    /// The node's details, one per line.
    fn facts(&self) -> Vec<String> {
        let mut facts = vec![self.changelog.clone()];
        facts.extend(self.details.iter().cloned());

        if self.kind == "Chain" && self.details.is_empty() {
            let names: Vec<&str> = self.columns.iter().map(|column| column.name.as_str()).collect();
            facts.push(format!("project {}", names.join(", ")));
        }

        facts.extend((!self.keys.is_empty()).then(|| format!("keys: {}", self.keys.join(", "))));
        facts.extend(self.time.as_ref().map(|time| format!("time: {time}")));
        facts.extend(self.state.as_ref().map(|state| format!("state: {state}; {}", self.bound)));
        facts
    }

    fn class(&self) -> &'static str {
        match (self.kind.as_str(), &self.state, self.bounded) {
            ("Source", ..) => "source",
            ("Sink", ..) => "sink",
            (_, Some(_), Some(false)) => "unbounded",
            (_, Some(_), _) => "state",
            _ => "",
        }
    }
}

/// Renders a standalone SVG.
pub(crate) fn svg(explained: &str) -> serde_json::Result<String> {
    Ok(draw(&serde_json::from_str(explained)?))
}

/// A page with the picture and a table of all nodes with their columns.
pub(crate) fn html(explained: &str, title: &str) -> serde_json::Result<String> {
    let plan: Plan = serde_json::from_str(explained)?;
    let title = escaped(title);
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{title}: plan</title>\n<style>\n\
         body{{font:15px/1.45 system-ui,sans-serif;margin:2rem;color:#1f2328;background:#fff}}\n\
         figure{{margin:0;overflow:auto}}\ntable{{border-collapse:collapse;margin-top:1.5rem}}\n\
         td,th{{border-top:1px solid #d1d9e0;padding:.4rem .8rem;text-align:left;vertical-align:top}}\n\
         </style>\n<h1>{title}</h1>\n\
         <figure>\n{}</figure>\n\
         <table>\n<tr><th>node<th>details<th>columns\n",
        draw(&plan)
    );

    for node in &plan.nodes {
        let facts: Vec<_> = node.facts().iter().map(|fact| escaped(fact)).collect();
        let columns = node.columns.iter().map(|column| {
            let rule = if column.nullable { "" } else { " NOT NULL" };
            escaped(&format!("{} {}{rule}", column.name, column.kind))
        });
        let columns: Vec<_> = columns.collect();
        let _ = writeln!(page, "<tr><td>{}<td>{}<td>{}", escaped(&node.name), facts.join("<br>"), columns.join("<br>"));
    }

    page.push_str("</table>\n</html>\n");
    Ok(page)
}

fn draw(plan: &Plan) -> String {
    let boxes = arrange(plan);
    let width = boxes.iter().map(|place| place.x + place.width).max().unwrap_or(0) + GAP_X;
    let width = width.max(ARROW_LEGEND.len() * CHARACTER + 2 * GAP_X);
    let legend_y = boxes.iter().map(|place| place.y + place.height).max().unwrap_or(0) + GAP_X;
    let height = legend_y + LEGEND.len() * LINE + GAP_X;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\">\n\
         <style>{STYLE}</style>\n<defs><marker id=\"arrow\" viewBox=\"0 0 8 8\" refX=\"7\" refY=\"4\" markerUnits=\"userSpaceOnUse\" \
         markerWidth=\"10\" markerHeight=\"10\" orient=\"auto\"><path d=\"M0 0 8 4 0 8z\"/></marker></defs>\n"
    );

    for node in &plan.nodes {
        let to = &boxes[node.id];
        let count = node.inputs.len();
        for (at, input) in node.inputs.iter().enumerate() {
            let from = &boxes[input.from];
            let x1 = from.x + from.width / 2;
            let y1 = from.y + from.height;
            let x2 = to.x + to.width * (at + 1) / (count + 1);
            let y2 = to.y;
            let middle = usize::midpoint(y1, y2);

            let is_local = input.exchange == "local";
            let class = if is_local { "" } else { " class=\"exchange\"" };
            let _ =
                writeln!(out, "<path{class} marker-end=\"url(#arrow)\" d=\"M{x1} {y1}C{x1} {middle} {x2} {middle} {x2} {y2}\"/>");
            if !is_local {
                let text = escaped(&shortened(&input.exchange));
                let _ = writeln!(
                    out,
                    "<text class=\"quiet\" x=\"{}\" y=\"{}\">{text}</text>",
                    usize::midpoint(x1, x2) + 8,
                    middle + 4
                );
            }
        }
    }

    for node in &plan.nodes {
        let NodeBox { lines, x, y, width, height } = &boxes[node.id];
        let all = escaped(&node.facts().join("\n"));
        let _ = writeln!(
            out,
            "<g class=\"{}\"><title>{all}</title><rect x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\"/>",
            node.class()
        );

        for (at, line) in lines.iter().enumerate() {
            let class = if at == 0 { "name" } else { "quiet" };
            let y = y + PADDING + LINE * at + 12;
            let _ = writeln!(out, "<text class=\"{class}\" x=\"{}\" y=\"{y}\">{}</text>", x + PADDING, escaped(line));
        }
        out.push_str("</g>\n");
    }

    for (at, (class, meaning)) in LEGEND.iter().enumerate() {
        let y = legend_y + at * LINE;
        let _ = writeln!(out, "<g class=\"{class}\"><rect x=\"{GAP_X}\" y=\"{y}\" width=\"24\" height=\"12\"/></g>");
        let _ = writeln!(out, "<text class=\"quiet\" x=\"{}\" y=\"{}\">{meaning}</text>", GAP_X + 32, y + 10);
    }

    let _ = writeln!(out, "<text class=\"quiet\" x=\"{GAP_X}\" y=\"{}\">{ARROW_LEGEND}</text>", height - GAP_X + 10);
    out.push_str("</svg>\n");
    out
}

/// Places each node in a row below all of its inputs, and horizontally near them.
fn arrange(plan: &Plan) -> Vec<NodeBox> {
    let count = plan.nodes.len();
    let mut rows: Vec<Vec<usize>> = Vec::new();
    let mut row_of = vec![0; count];

    // Inputs come before the nodes that read them.
    for node in &plan.nodes {
        let row = node.inputs.iter().map(|input| row_of[input.from] + 1).max().unwrap_or(0);
        row_of[node.id] = row;
        if rows.len() <= row {
            rows.resize_with(row + 1, Vec::new);
        }
        rows[row].push(node.id);
    }

    let mut boxes: Vec<NodeBox> = vec![NodeBox::default(); count];
    for node in &plan.nodes {
        let facts = node.facts();
        let mut lines: Vec<String> = std::iter::once(&node.name).chain(&facts).flat_map(|line| wrapped(line)).collect();
        if lines.len() > LINES_MAX {
            lines.truncate(LINES_MAX - 1);
            lines.push("…".to_owned());
        }

        let longest = lines.iter().map(|line| line.chars().count()).max().unwrap_or(0);
        let place = &mut boxes[node.id];
        place.width = longest * CHARACTER + 2 * PADDING + 8;
        place.height = lines.len() * LINE + 2 * PADDING;
        place.lines = lines;
    }

    let row_width = |row: &[usize], boxes: &[NodeBox]| row.iter().map(|id| boxes[*id].width + GAP_X).sum::<usize>();
    let widest = rows.iter().map(|row| row_width(row, &boxes)).max().unwrap_or(0);

    let mut y = GAP_X;
    for row in &mut rows {
        let middle = |id: &usize| {
            let inputs = &plan.nodes[*id].inputs;
            let sum: usize = inputs.iter().map(|input| boxes[input.from].x + boxes[input.from].width / 2).sum();
            sum / inputs.len().max(1)
        };
        row.sort_by_key(middle);
        let mut x = GAP_X + (widest - row_width(row, &boxes)) / 2;
        let height = row.iter().map(|id| boxes[*id].height).max().unwrap_or(0);

        for id in row.iter() {
            boxes[*id].x = x;
            boxes[*id].y = y;
            x += boxes[*id].width + GAP_X;
        }
        y += height + GAP_Y;
    }

    boxes
}

/// Wraps a line to fit a box, at spaces where possible.
fn wrapped(line: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in line.split_inclusive(' ') {
        let mut rest: Vec<char> = word.chars().collect();
        while !rest.is_empty() {
            let indent = if lines.len() == 1 { 0 } else { INDENT.len() };
            let used = lines.last().map_or(0, |line| line.chars().count());
            if used == CHARACTERS_MAX || (used > indent && used + rest.len() > CHARACTERS_MAX) {
                lines.push(INDENT.to_owned());
                continue;
            }
            let taken = rest.len().min(CHARACTERS_MAX - used);
            if let Some(line) = lines.last_mut() {
                line.extend(rest.drain(..taken));
            }
        }
    }

    lines
}

fn shortened(text: &str) -> String {
    if text.chars().count() <= CHARACTERS_MAX {
        text.to_owned()
    } else {
        text.chars().take(CHARACTERS_MAX - 1).chain(['…']).collect()
    }
}

/// Escapes text for SVG and HTML.
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            // XML can't represent other control characters, nor U+FFFE and U+FFFF.
            c if (c.is_control() && c != '\n') || matches!(c, '\u{fffe}' | '\u{ffff}') => out.push('\u{fffd}'),
            c => out.push(c),
        }
    }

    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    fn node(id: usize, kind: &str, name: &str, inputs: &[(usize, &str)]) -> serde_json::Value {
        let inputs: Vec<_> =
            inputs.iter().map(|(from, exchange)| json!({"from": from, "port": 0, "exchange": exchange})).collect();
        json!({"id": id, "kind": kind, "name": name, "changelog": "append-only", "details": ["filter a < 'x' AND b = \"\u{1b}[31m\""],
            "keys": [], "time": null, "state": null, "bound": "none", "bounded": null,
            "columns": [{"name": "<b>", "type": "INT", "nullable": false}], "inputs": inputs})
    }

    #[test]
    fn nodes_stand_below_what_they_read_and_beside_each_other() {
        let plan = json!({"nodes": [
            node(0, "Source", "left", &[]), node(1, "Source", "right", &[]),
            node(2, "Union", "both", &[(0, "local"), (1, "hash(a)")]), node(3, "Sink", "out", &[(2, "local")]),
        ]});
        let boxes = arrange(&serde_json::from_value(plan.clone()).unwrap());
        let is_below = |a: usize, b: usize| boxes[a].y >= boxes[b].y + boxes[b].height;
        assert!(is_below(2, 0) && is_below(2, 1) && is_below(3, 2));
        assert!(boxes[1].x >= boxes[0].x + boxes[0].width, "sources overlap");

        let picture = svg(&plan.to_string()).unwrap();
        assert_eq!(picture.matches("<rect").count(), 4 + LEGEND.len());
        assert_eq!(picture.matches("marker-end").count(), 3);
        assert_eq!(picture.matches("class=\"exchange\"").count(), 1);
    }

    #[test]
    fn text_of_the_job_stays_text() {
        let plan = json!({"nodes": [node(0, "Source", "<script>alert(1)</script>\u{fffe}\u{ffff}", &[])]}).to_string();
        let page = html(&plan, "a<b").unwrap();
        assert!(
            !page.contains("<script>") && !page.contains(['\u{1b}', '\u{fffe}', '\u{ffff}']) && !page.contains("<b>"),
            "{page}"
        );
        assert!(page.contains("a&lt;b") && page.contains("&lt;b&gt; INT NOT NULL"), "{page}");
    }

    #[test]
    fn long_lines_go_on_below() {
        for text in ["a ".repeat(100), "x".repeat(200), "é".repeat(57), String::new()] {
            let lines = wrapped(&text);
            assert!(lines.iter().all(|line| line.chars().count() <= CHARACTERS_MAX), "{lines:?}");
            let together: String =
                lines.iter().enumerate().map(|(at, line)| if at == 0 { line.as_str() } else { &line[INDENT.len()..] }).collect();
            assert_eq!(together, text);
        }
    }
}

//! A YAML document as a tree. Each node has its source span, and scalars keep their original text: `1.10` stays `1.10`.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use granit_parser::{Event, Parser, ScalarStyle, Span as Source, StructureStyle};
use serde_json::Value as Json;

/// Limit on the nodes of a document; a node counts again for each alias that repeats it.
const NODES_MAX: usize = 2_000_000;
/// An alias counts as one more node for every so many bytes of text that it repeats.
const BYTES_PER_NODE: usize = 32;
/// Limit on nesting, which keeps the recursion within the stack.
const DEPTH_MAX: usize = 128;

/// A value and its source span.
#[derive(Clone, Debug)]
pub struct Node {
    pub value: Value,
    /// Byte range, without surrounding whitespace.
    pub span: Range<usize>,
    /// Whether the node is inside a flow collection.
    pub is_in_flow: bool,
}

#[derive(Clone, Debug)]
pub enum Value {
    /// `is_plain`: without quotes.
    Scalar {
        text: String,
        is_plain: bool,
    },
    /// `is_flow`: in brackets.
    List {
        items: Vec<Node>,
        is_flow: bool,
    },
    Map(Vec<Entry>),
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub key: String,
    pub key_span: Range<usize>,
    pub value: Node,
}

impl Node {
    /// The tree of the only document of `text`.
    pub fn parse(text: &str) -> Result<Self, Error> {
        Self::parse_with_shared(text, &mut Vec::new())
    }

    /// As [`Self::parse`]; adds the span of each node that an alias repeats to `shared`.
    pub fn parse_with_shared(text: &str, shared: &mut Vec<Range<usize>>) -> Result<Self, Error> {
        let mut documents = Reader::new(text, shared, false).documents()?;
        match documents.len() {
            0 => Ok(Self { value: Value::Map(Vec::new()), span: 0..0, is_in_flow: false }),
            1 => Ok(documents.remove(0)),
            n => Err(invalid(format!("expected one YAML document, found {n}"), &documents[1].span)),
        }
    }

    /// The trees of all documents of `text`. Any tag is accepted, since some documents may be meant for other programs.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Self>, Error> {
        Reader::new(text, &mut Vec::new(), true).documents()
    }

    /// The entry of `key`, if this is a map that has it.
    pub fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries()?.iter().find(|entry| entry.key == key)
    }

    /// The value of `key`, if this is a map that has it.
    pub fn get(&self, key: &str) -> Option<&Self> {
        self.entry(key).map(|entry| &entry.value)
    }

    /// The text of a scalar that YAML types as a string.
    pub(crate) fn string(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar { text, is_plain } if !is_plain || typed(text).is_none() => Some(text),
            _ => None,
        }
    }

    /// The node as JSON, with plain scalars typed.
    pub(crate) fn to_json(&self) -> Json {
        match &self.value {
            Value::Scalar { text, is_plain } => is_plain.then(|| typed(text)).flatten().unwrap_or_else(|| text.as_str().into()),
            Value::List { items, .. } => items.iter().map(Self::to_json).collect(),
            Value::Map(entries) => entries.iter().map(|entry| (entry.key.clone(), entry.value.to_json())).collect(),
        }
    }

    /// Whether the value is empty or an unquoted NULL.
    pub fn is_null(&self) -> bool {
        matches!(&self.value, Value::Scalar { text, is_plain: true } if is_null_word(text))
    }

    /// The text of a scalar that is not NULL.
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar { text, .. } if !self.is_null() => Some(text),
            _ => None,
        }
    }

    pub fn entries(&self) -> Option<&[Entry]> {
        if let Value::Map(entries) = &self.value { Some(entries) } else { None }
    }

    /// The items of a list; NULL counts as an empty list.
    pub fn items(&self) -> Option<&[Self]> {
        match &self.value {
            Value::List { items, .. } => Some(items),
            _ if self.is_null() => Some(&[]),
            _ => None,
        }
    }

    /// The kind of node, for messages.
    pub fn kind(&self) -> &'static str {
        match &self.value {
            _ if self.is_null() => "nothing",
            Value::Scalar { .. } => "a single value",
            Value::List { .. } => "a list",
            Value::Map(_) => "a map",
        }
    }
}

/// What YAML's core schema reads as NULL.
pub fn is_null_word(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// Why a file is not valid YAML.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub message: String,
    /// Byte range in the file.
    pub span: Range<usize>,
}

fn invalid(message: impl Into<String>, span: &Range<usize>) -> Error {
    Error { message: message.into(), span: span.clone() }
}

/// The number, boolean or null that `text` denotes, as the YAML library types it; `None` for a string.
fn typed(text: &str) -> Option<Json> {
    if is_null_word(text) {
        return Some(Json::Null);
    }
    let is_word = !text.contains(char::is_whitespace);
    is_word.then(|| serde_saphyr::from_str::<Json>(text).ok()).flatten().filter(|value| value.is_number() || value.is_boolean())
}

/// The text of a scalar with a tag of the core schema, such as `!!binary`, and whether it is typed like a plain scalar.
fn resolve_tag(tag: &str, text: &str) -> Option<(String, bool)> {
    match serde_saphyr::from_str(&format!("!!{tag} {}", Json::from(text))).ok()? {
        Json::String(text) => Some((text, false)),
        other => Some((other.to_string(), true)),
    }
}

struct Reader<'t> {
    text: &'t str,
    events: Parser<'t, granit_parser::StrInput<'t>>,
    anchors: HashMap<usize, Node>,
    shared: &'t mut Vec<Range<usize>>,
    nodes: usize,
    /// Bracket depth of the next node.
    flow_depth: usize,
    /// Nesting depth of the next node.
    depth: usize,
    accepts_tags: bool,
}

impl<'t> Reader<'t> {
    fn new(text: &'t str, shared: &'t mut Vec<Range<usize>>, accepts_tags: bool) -> Self {
        let events = Parser::new_from_str(text);
        Self { text, events, anchors: HashMap::new(), shared, nodes: 0, flow_depth: 0, depth: 0, accepts_tags }
    }

    fn documents(mut self) -> Result<Vec<Node>, Error> {
        let mut documents = Vec::new();
        while let Some((event, source)) = self.next()? {
            match event {
                Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. } => {}
                Event::StreamEnd { .. } => break,
                event => documents.push(self.node(event, source)?),
            }
        }

        Ok(documents)
    }

    /// The next event that is not a comment.
    fn next(&mut self) -> Result<Option<(Event<'t>, Source)>, Error> {
        loop {
            match self.events.next_event() {
                None => return Ok(None),
                Some(Ok((Event::Comment { .. }, _))) => {}
                Some(Ok(next)) => return Ok(Some(next)),
                Some(Err(error)) => {
                    let at = error.marker().byte_offset().unwrap_or(0).min(self.text.len());
                    return Err(invalid(format!("invalid YAML: {}", error.info()), &(at..at)));
                }
            }
        }
    }

    fn node(&mut self, event: Event<'t>, source: Source) -> Result<Node, Error> {
        let start = source.byte_range().unwrap_or_default();
        let (nodes, height, bytes) = match &event {
            Event::Alias { anchor_id, .. } => self.anchors.get(anchor_id).map_or((1, 1, 0), size),
            _ => (1, 1, 0),
        };
        self.nodes += nodes + bytes / BYTES_PER_NODE;
        if self.depth + height > DEPTH_MAX {
            return Err(invalid(format!("values are nested more than {DEPTH_MAX} levels deep"), &start));
        }
        if self.nodes > NODES_MAX {
            return Err(invalid(format!("the file has more than {NODES_MAX} values"), &start));
        }

        let tag = event.tag().and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:")).map(String::from);
        let is_text = tag.as_deref() == Some("str");
        if event.tag().is_some() && !is_text && !self.accepts_tags {
            return Err(invalid("YAML tags other than !!str are not supported", &start));
        }

        let anchor = event.anchor_id().filter(|id| *id > 0);
        let is_in_flow = self.flow_depth > 0;
        let has_brackets = matches!(
            event,
            Event::SequenceStart { style: StructureStyle::Flow, .. } | Event::MappingStart { style: StructureStyle::Flow, .. }
        );
        self.flow_depth += usize::from(has_brackets);
        self.depth += 1;

        let node = match event {
            Event::Scalar { value: text, style, .. } => {
                let resolved = tag.filter(|_| !is_text).and_then(|tag| resolve_tag(&tag, &text));
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && !is_text;
                let (text, is_plain) = resolved.unwrap_or_else(|| (text.into_owned(), is_plain));
                Node { value: Value::Scalar { text, is_plain }, span: self.trimmed(start), is_in_flow }
            }
            Event::Alias { anchor_id, .. } => {
                let Some(mut node) = self.anchors.get(&anchor_id).cloned() else {
                    return Err(invalid("an alias cannot refer to a value that contains it", &start));
                };
                self.shared.push(node.span.clone());
                // The items are written elsewhere, so an update replaces the alias as a whole, like a list in brackets.
                if let Value::List { is_flow, .. } = &mut node.value {
                    *is_flow = true;
                }
                Node { span: start, is_in_flow, ..node }
            }
            Event::SequenceStart { style, .. } => {
                let mut items: Vec<Node> = Vec::new();
                let end = loop {
                    match self.next_inside(&start)? {
                        (Event::SequenceEnd { .. }, end) => break end,
                        (event, source) => items.push(self.node(event, source)?),
                    }
                };
                let is_flow = style == StructureStyle::Flow;
                let span = self.around(start, items.last().map(|item| item.span.end), &end, is_flow);
                Node { value: Value::List { items, is_flow }, span, is_in_flow }
            }
            Event::MappingStart { style, .. } => {
                let mut entries = Vec::<Entry>::new();
                let mut keys = HashSet::new();
                let end = loop {
                    let (event, source) = self.next_inside(&start)?;
                    if matches!(event, Event::MappingEnd { .. }) {
                        break source;
                    }

                    let key = self.node(event, source)?;
                    let Value::Scalar { text, .. } = key.value else {
                        return Err(invalid("a key must be a string", &key.span));
                    };
                    if !keys.insert(text.clone()) {
                        return Err(invalid(format!("duplicate key `{text}`"), &key.span));
                    }

                    let (event, source) = self.next_inside(&start)?;
                    entries.push(Entry { key: text, key_span: key.span, value: self.node(event, source)? });
                };

                let last = entries.last().map(|entry| entry.value.span.end.max(entry.key_span.end));
                let span = self.around(start, last, &end, style == StructureStyle::Flow);
                Node { value: Value::Map(merged(entries)?), span, is_in_flow }
            }
            other => return Err(invalid(format!("unsupported YAML: {other:?}"), &start)),
        };

        self.flow_depth -= usize::from(has_brackets);
        self.depth -= 1;
        if let Some(id) = anchor {
            self.anchors.insert(id, node.clone());
        }

        Ok(node)
    }

    fn next_inside(&mut self, start: &Range<usize>) -> Result<(Event<'t>, Source), Error> {
        self.next()?.ok_or_else(|| invalid("unexpected end of YAML", start))
    }

    /// Trims the trailing line breaks that block scalars include.
    fn trimmed(&self, span: Range<usize>) -> Range<usize> {
        let text = self.text.get(span.clone()).unwrap_or_default();
        span.start..span.start + text.trim_end().len()
    }

    /// The span of a collection: up to its closing bracket, or to the end of its last item.
    fn around(&self, start: Range<usize>, last: Option<usize>, end: &Source, is_flow: bool) -> Range<usize> {
        let end = if is_flow { end.byte_range().map(|end| end.end) } else { last };
        start.start..end.unwrap_or(start.end).max(start.start)
    }
}

/// The number of nodes in a tree, its height, and its bytes of text.
fn size(node: &Node) -> (usize, usize, usize) {
    let add = |(nodes, height, bytes): (usize, usize, usize), child: &Node| {
        let child = size(child);
        (nodes + child.0, height.max(child.1 + 1), bytes + child.2)
    };
    match &node.value {
        Value::Scalar { text, .. } => (1, 1, text.len()),
        Value::List { items, .. } => items.iter().fold((1, 1, 0), add),
        Value::Map(entries) => {
            let key_bytes = entries.iter().map(|entry| entry.key.len()).sum();
            entries.iter().map(|entry| &entry.value).fold((1, 1, key_bytes), add)
        }
    }
}

/// `<<: *base` adds the keys that the map lacks.
fn merged(entries: Vec<Entry>) -> Result<Vec<Entry>, Error> {
    let (merges, mut own): (Vec<Entry>, Vec<Entry>) = entries.into_iter().partition(|entry| entry.key == "<<");
    for merge in merges {
        let maps = match merge.value.value {
            Value::List { items, .. } => items,
            value => vec![Node { value, span: merge.value.span.clone(), is_in_flow: true }],
        };
        for map in maps {
            let Value::Map(entries) = map.value else { return Err(invalid("`<<` requires a map", &map.span)) };
            for entry in entries {
                if !own.iter().any(|one| one.key == entry.key) {
                    // Errors about a merged key point at the `<<`.
                    own.push(Entry { key_span: merge.key_span.clone(), ..entry });
                }
            }
        }
    }

    Ok(own)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn slice<'t>(text: &'t str, node: &Node) -> &'t str {
        &text[node.span.clone()]
    }

    #[test]
    fn everything_knows_its_span_and_keeps_its_text() {
        let text = "# ä\nrows:\n  - {a: 1.10, b: 'x y'}  # one\n  - a: 007\n    b: |\n      two\n      lines\n\nlast: [~, 2026-01-01 12:00:05]\n";
        let root = Node::parse(text).unwrap();
        let [rows, last] = root.entries().unwrap() else { panic!("{root:?}") };

        let items = rows.value.items().unwrap();
        assert_eq!(slice(text, &items[0]), "{a: 1.10, b: 'x y'}");
        assert_eq!(items[0].entries().unwrap()[0].value.text(), Some("1.10"));
        assert_eq!(slice(text, &items[1]), "a: 007\n    b: |\n      two\n      lines");
        assert_eq!(&text[last.key_span.clone()], "last");

        let times = last.value.items().unwrap();
        assert!(times[0].is_null() && times[1].text() == Some("2026-01-01 12:00:05"));
        assert_eq!(slice(text, &last.value), "[~, 2026-01-01 12:00:05]");
    }

    #[test]
    fn rows_may_repeat_others_with_a_change() {
        let root = Node::parse("base: &base {a: 1, b: 2}\nrow: {<<: *base, b: 3}\n").unwrap();
        let row = root.entries().unwrap()[1].value.entries().unwrap();
        let texts: Vec<_> = row.iter().map(|entry| (entry.key.as_str(), entry.value.text().unwrap())).collect();
        assert_eq!(texts, [("b", "3"), ("a", "1")]);
    }

    #[test]
    fn errors_have_a_span() {
        for (text, span) in [("a: [1\nb: 2\n", 7..12), ("a: 1\na: 2\n", 5..6), ("a: !x 1\n", 3..8), ("a: 1\n---\nb: 2\n", 9..14)]
        {
            let found = Node::parse(text).unwrap_err().span;
            assert!(span.contains(&found.start), "{text:?}: {found:?}");
        }
    }

    #[test]
    fn scalars_are_typed_as_the_yaml_library_types_them() {
        let values = [
            "1",
            "-1",
            "+1",
            "007",
            "0x1F",
            "0o17",
            "1_000",
            "1.10",
            "1e3",
            ".5",
            "true",
            "True",
            "yes",
            "no",
            "on",
            "y",
            "~",
            "null",
            "",
            "'1'",
            "1Gi",
            "500m",
            "a b",
            "---",
            "a:b",
            "2026-01-01",
            "18446744073709551615",
            "99999999999999999999",
            "!!str 1",
            "!!int '3'",
            "!!binary aGk=",
            "[1, {<<: {a: 2}, b: c}]",
        ];

        for value in values {
            let text = format!("\u{feff}key: {value}\n");
            let expected: Json = serde_saphyr::from_str(&text).unwrap();
            assert_eq!(Node::parse_all(&text).unwrap()[0].to_json(), expected, "{value}");
        }
    }

    #[test]
    fn nesting_and_repeated_text_are_limited() {
        assert!(Node::parse(&"- ".repeat(200)).unwrap_err().message.contains("nested"));
        let chain: String = (1..200).map(|i| format!("a{i}: &a{i} [*a{}]\n", i - 1)).collect();
        assert!(Node::parse(&format!("a0: &a0 1\n{chain}")).unwrap_err().message.contains("nested"));
        let long = format!("a: &a {}\nb: [{}]\n", "x".repeat(1 << 20), ["*a"; 100].join(", "));
        assert!(Node::parse(&long).unwrap_err().message.contains("values"));
    }

    #[test]
    fn aliases_can_not_blow_up() {
        let mut text = "a0: &a0 [1, 1, 1, 1, 1, 1, 1, 1, 1, 1]\n".to_owned();
        for i in 1..9 {
            let before = format!("*a{}", i - 1);
            text += &format!("a{i}: &a{i} [{}]\n", [before.as_str(); 10].join(", "));
        }
        assert!(Node::parse(&text).unwrap_err().message.contains("values"));
    }
}

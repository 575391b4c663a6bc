//! A YAML document as a tree. Each node has its source span, and scalars keep their original text: `1.10` stays `1.10`.

use std::collections::HashMap;
use std::ops::Range;

use granit_parser::{Event, Parser, ScalarStyle, Span as Source, StructureStyle};
use tiderace_engine::error::{Code, Diagnostic, Span};

/// Limit on the nodes of a document; a node counts again for each alias that repeats it.
const NODES_MAX: usize = 2_000_000;

/// A value and its source span.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub value: Value,
    /// Byte range, without surrounding whitespace.
    pub place: Range<usize>,
    /// Whether the node is inside a flow collection.
    pub is_in_flow: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Value {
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
pub(super) struct Entry {
    pub key: String,
    pub key_place: Range<usize>,
    pub value: Node,
}

impl Node {
    /// The tree of the only document of `text`.
    pub fn parse(text: &str) -> Result<Self, Diagnostic> {
        Self::parse_with_shared(text, &mut Vec::new())
    }

    /// As [`Self::parse`]; adds the span of each node that an alias repeats to `shared`.
    pub fn parse_with_shared(text: &str, shared: &mut Vec<Range<usize>>) -> Result<Self, Diagnostic> {
        let mut reader =
            Reader { text, events: Parser::new_from_str(text), anchors: HashMap::new(), shared, nodes: 0, flow_depth: 0 };
        let mut documents = Vec::new();
        while let Some((event, source)) = reader.next()? {
            match event {
                Event::StreamStart | Event::DocumentStart(..) | Event::DocumentEnd => {}
                Event::StreamEnd => break,
                event => documents.push(reader.node(event, source)?),
            }
        }
        match documents.len() {
            0 => Ok(Self { value: Value::Map(Vec::new()), place: 0..0, is_in_flow: false }),
            1 => Ok(documents.remove(0)),
            n => Err(invalid(format!("the file has {n} YAML documents, and must have one"), &documents[1].place)),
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
pub(super) fn is_null_word(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// An error at a location in the test file.
pub(super) fn invalid(message: impl Into<String>, place: &Range<usize>) -> Diagnostic {
    Diagnostic::new(Code::InvalidTest, message).at(Span { start: place.start, end: place.end })
}

struct Reader<'t> {
    text: &'t str,
    events: Parser<'t, granit_parser::StrInput<'t>>,
    anchors: HashMap<usize, Node>,
    shared: &'t mut Vec<Range<usize>>,
    nodes: usize,
    /// Bracket depth of the next node.
    flow_depth: usize,
}

impl<'t> Reader<'t> {
    /// The next event that is not a comment.
    fn next(&mut self) -> Result<Option<(Event<'t>, Source)>, Diagnostic> {
        loop {
            match self.events.next_event() {
                None => return Ok(None),
                Some(Ok((Event::Comment(..), _))) => {}
                Some(Ok(next)) => return Ok(Some(next)),
                Some(Err(error)) => {
                    let at = error.marker().byte_offset().unwrap_or(0).min(self.text.len());
                    return Err(invalid(format!("the YAML can't be parsed: {}", error.info()), &(at..at)));
                }
            }
        }
    }

    fn node(&mut self, event: Event<'t>, source: Source) -> Result<Node, Diagnostic> {
        let start = source.byte_range().unwrap_or_default();
        self.nodes += match &event {
            Event::Alias(id) => self.anchors.get(id).map_or(1, count),
            _ => 1,
        };
        if self.nodes > NODES_MAX {
            return Err(invalid(format!("the file has more than {NODES_MAX} values"), &start));
        }
        let is_text = event.tag().is_some_and(|tag| tag.core_suffix() == Some("str"));
        if event.tag().is_some() && !is_text {
            return Err(invalid("YAML tags other than !!str have no meaning here", &start));
        }
        let anchor = event.anchor_id().filter(|id| *id > 0);
        let is_in_flow = self.flow_depth > 0;
        let has_brackets =
            matches!(event, Event::SequenceStart(StructureStyle::Flow, ..) | Event::MappingStart(StructureStyle::Flow, ..));
        self.flow_depth += usize::from(has_brackets);
        let node = match event {
            Event::Scalar(text, style, ..) => {
                let is_plain = style == ScalarStyle::Plain && !is_text;
                Node { value: Value::Scalar { text: text.into_owned(), is_plain }, place: self.trimmed(start), is_in_flow }
            }
            Event::Alias(id) => {
                let Some(mut node) = self.anchors.get(&id).cloned() else {
                    return Err(invalid("an alias stands inside of what it names", &start));
                };
                self.shared.push(node.place.clone());
                // The items are written elsewhere, so an update replaces the alias as a whole, like a list in brackets.
                if let Value::List { is_flow, .. } = &mut node.value {
                    *is_flow = true;
                }
                Node { place: start, is_in_flow, ..node }
            }
            Event::SequenceStart(style, ..) => {
                let mut items: Vec<Node> = Vec::new();
                let end = loop {
                    match self.next_inside(&start)? {
                        (Event::SequenceEnd, end) => break end,
                        (event, source) => items.push(self.node(event, source)?),
                    }
                };
                let is_flow = style == StructureStyle::Flow;
                let place = self.around(start, items.last().map(|item| item.place.end), &end, is_flow);
                Node { value: Value::List { items, is_flow }, place, is_in_flow }
            }
            Event::MappingStart(style, ..) => {
                let mut entries: Vec<Entry> = Vec::new();
                let end = loop {
                    let (event, source) = self.next_inside(&start)?;
                    if event == Event::MappingEnd {
                        break source;
                    }
                    let key = self.node(event, source)?;
                    let Value::Scalar { text, .. } = key.value else {
                        return Err(invalid("a key must be a text", &key.place));
                    };
                    if entries.iter().any(|entry| entry.key == text) {
                        return Err(invalid(format!("the key `{text}` stands twice"), &key.place));
                    }
                    let (event, source) = self.next_inside(&start)?;
                    entries.push(Entry { key: text, key_place: key.place, value: self.node(event, source)? });
                };
                let last = entries.last().map(|entry| entry.value.place.end.max(entry.key_place.end));
                let place = self.around(start, last, &end, style == StructureStyle::Flow);
                Node { value: Value::Map(merged(entries)?), place, is_in_flow }
            }
            other => return Err(invalid(format!("YAML that has no meaning here: {other:?}"), &start)),
        };
        self.flow_depth -= usize::from(has_brackets);
        if let Some(id) = anchor {
            self.anchors.insert(id, node.clone());
        }
        Ok(node)
    }

    fn next_inside(&mut self, start: &Range<usize>) -> Result<(Event<'t>, Source), Diagnostic> {
        self.next()?.ok_or_else(|| invalid("the YAML ends in the middle", start))
    }

    /// Trims the trailing line breaks that block scalars include.
    fn trimmed(&self, place: Range<usize>) -> Range<usize> {
        let text = self.text.get(place.clone()).unwrap_or_default();
        place.start..place.start + text.trim_end().len()
    }

    /// The span of a collection: up to its closing bracket, or to the end of its last item.
    fn around(&self, start: Range<usize>, last: Option<usize>, end: &Source, is_flow: bool) -> Range<usize> {
        let end = if is_flow { end.byte_range().map(|end| end.end) } else { last };
        start.start..end.unwrap_or(start.end).max(start.start)
    }
}

fn count(node: &Node) -> usize {
    1 + match &node.value {
        Value::Scalar { .. } => 0,
        Value::List { items, .. } => items.iter().map(count).sum(),
        Value::Map(entries) => entries.iter().map(|entry| count(&entry.value)).sum(),
    }
}

/// `<<: *base` adds the keys that the map lacks.
fn merged(entries: Vec<Entry>) -> Result<Vec<Entry>, Diagnostic> {
    let (merges, mut own): (Vec<Entry>, Vec<Entry>) = entries.into_iter().partition(|entry| entry.key == "<<");
    for merge in merges {
        let maps = match merge.value.value {
            Value::List { items, .. } => items,
            value => vec![Node { value, place: merge.value.place.clone(), is_in_flow: true }],
        };
        for map in maps {
            let Value::Map(entries) = map.value else { return Err(invalid("`<<` takes a map", &map.place)) };
            for entry in entries {
                if !own.iter().any(|one| one.key == entry.key) {
                    // Errors about a merged key point at the `<<`.
                    own.push(Entry { key_place: merge.key_place.clone(), ..entry });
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
        &text[node.place.clone()]
    }

    #[test]
    fn everything_knows_its_place_and_keeps_its_text() {
        let text = "# ä\nrows:\n  - {a: 1.10, b: 'x y'}  # one\n  - a: 007\n    b: |\n      two\n      lines\n\nlast: [~, 2026-01-01 12:00:05]\n";
        let root = Node::parse(text).unwrap();
        let [rows, last] = root.entries().unwrap() else { panic!("{root:?}") };
        let items = rows.value.items().unwrap();
        assert_eq!(slice(text, &items[0]), "{a: 1.10, b: 'x y'}");
        assert_eq!(items[0].entries().unwrap()[0].value.text(), Some("1.10"));
        assert_eq!(slice(text, &items[1]), "a: 007\n    b: |\n      two\n      lines");
        assert_eq!(&text[last.key_place.clone()], "last");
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
    fn what_is_wrong_has_a_place() {
        for (text, place) in [("a: [1\nb: 2\n", 7..12), ("a: 1\na: 2\n", 5..6), ("a: !x 1\n", 3..8), ("a: 1\n---\nb: 2\n", 9..14)]
        {
            let span = Node::parse(text).unwrap_err().span.unwrap();
            assert!(place.contains(&span.start), "{text:?}: {span:?}");
        }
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

//! Notes about scripts that are valid, but do something other than in Flink.

use sqlparser::tokenizer::Token;

use crate::error::{Code, Diagnostic};
use crate::parse::keyword::is_word;
use crate::runtime::graph::Graph;
use crate::settings::text;

/// The first type in `sql` with more than six digits of a second.
pub(super) fn nanoseconds(sql: &str) -> Option<Diagnostic> {
    let mut tokens = text::tokens(sql);
    tokens.retain(|(token, _)| !matches!(token, Token::Whitespace(_)));

    tokens.windows(4).find_map(|window| {
        let [(kind, start), (Token::LParen, _), (Token::Number(digits, _), _), (Token::RParen, end)] = window else {
            return None;
        };

        let is_time = ["TIME", "TIMESTAMP", "TIMESTAMPTZ", "TIMESTAMP_LTZ"].iter().any(|word| is_word(kind, word));
        (is_time && matches!(digits.as_str(), "7" | "8" | "9")).then(|| {
            Diagnostic::new(
                Code::OtherInFlink,
                format!("{kind}({digits}) is reduced to {kind}(6): times are kept in microseconds"),
            )
            .at(start.to(*end))
            .hint("if further digits matter, declare the column as STRING or BIGINT")
        })
    })
}

/// The tables that a job writes, and reads only up to their end at the start.
pub(super) fn own_output(graph: &Graph) -> Vec<Diagnostic> {
    // Nodes are called `table#3`, and tables with an OPTIONS hint `table@2`.
    let table_of = |node: &str| node.split(['#', '@']).next().unwrap_or(node).to_owned();
    let written = Vec::from_iter(graph.sinks().into_iter().map(|(node, _)| table_of(node)));
    let read = graph.sources().filter(|(_, source)| source.capabilities().is_bounded).map(|(node, _)| table_of(node));
    let note = |table| {
        Diagnostic::new(Code::ReadsOwnOutput, format!("queries of `{table}` do not wait for the rows that this job writes to it"))
            .hint("all statements run at the same time; to see these rows, read the table in a second job")
    };
    read.filter(|table| written.contains(table)).map(note).collect()
}

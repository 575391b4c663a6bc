//! Markdown for a pull request, in which names and values stay text.

use crate::output::text_table::shown;

/// One line without markup. A backslash doesn't keep GitHub from making links of `@` and `#`, but a word joiner does.
pub(super) fn escaped(text: &str) -> String {
    let mut out = String::new();
    for c in shown(text, usize::MAX).chars() {
        match c {
            '@' | '#' => out.extend([c, '\u{2060}']),
            '\\' | '`' | '*' | '_' | '[' | ']' | '<' | '>' | '|' | '~' | '&' | '$' | '!' => out.extend(['\\', c]),
            _ => out.push(c),
        }
    }
    out
}

pub(super) fn table<const N: usize>(headers: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let line = |cells: &[String; N]| format!("| {} |\n", cells.join(" | "));
    let head = line(&headers.map(str::to_owned)) + &line(&headers.map(|_| "---".to_owned()));
    rows.fold(head, |table, row| table + &line(&row.map(|cell| escaped(&cell))))
}

/// A block that no line can end, as they are indented.
pub(super) fn code(lines: impl Iterator<Item = String>) -> String {
    lines.map(|line| ["    ", &shown(&line, usize::MAX), "\n"].concat()).collect()
}

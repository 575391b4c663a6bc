//! Keeps the pages about the code short, and true when files move.

use crate::root;

/// The limit for all pages in `docs/design` together, as `wc -w` counts words.
const DESIGN_WORDS_MAX: usize = 35_000;

/// The paths that a page names outside its code blocks: the targets of links, and code spans that are a path.
fn paths(page: &str) -> Vec<&str> {
    let mut paths = Vec::new();
    for prose in page.split("```").step_by(2) {
        let spans = prose.split('`').skip(1).step_by(2);
        paths.extend(spans.filter(|span| span.contains('/') || span.ends_with(".rs")));

        let targets = prose.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
        paths.extend(targets.filter(|target| !target.is_empty() && !target.contains("://")));
    }

    paths
}

#[test]
fn every_path_in_the_architecture_exists() {
    let page = std::fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let paths = paths(&page);
    assert!(paths.len() > 100, "{paths:?}");

    let missing: Vec<_> = paths.iter().filter(|path| !root().join(path).exists()).collect();
    assert!(missing.is_empty(), "ARCHITECTURE.md names paths that don't exist: {missing:?}");
}

#[test]
fn the_design_pages_stay_within_their_word_limit() {
    let mut words = 0;
    for entry in std::fs::read_dir(root().join("docs/design")).unwrap() {
        let page = std::fs::read_to_string(entry.unwrap().path()).unwrap();
        words += page.split_whitespace().count();
    }

    assert!(words <= DESIGN_WORDS_MAX, "docs/design has {words} words: move specifications to docs/reference");
}

#[test]
fn paths_are_found_in_spans_and_links() {
    let page = "`a/b/` has `Type` and `c.rs`; see [d](d.md#e) and [f](#f).\n```text\n`g/h`\n```\n`i/j.rs`, [k](https://k)";
    assert_eq!(paths(page), ["a/b/", "c.rs", "d.md", "i/j.rs"]);
}

//! Errors in a manifest, with their positions.

use std::fmt;

/// A position in a manifest. Lines and columns start at 1, and columns count characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The line.
    pub line: usize,
    /// The column.
    pub column: usize,
}

impl Place {
    /// The position of a byte offset in `text`.
    fn at(text: &str, offset: usize) -> Self {
        let before = &text[..text.floor_char_boundary(offset)];
        let line = before.rsplit('\n').next().unwrap_or_default();
        Self { line: before.matches('\n').count() + 1, column: line.chars().count() + 1 }
    }

    /// The byte offset of this position in `text`; the end of `text` if the position is beyond it.
    #[must_use]
    pub fn offset(self, text: &str) -> usize {
        let mut start = 0;
        for (number, line) in text.split_inclusive('\n').enumerate() {
            if number + 1 == self.line {
                let column = line.char_indices().nth(self.column.saturating_sub(1)).map_or(line.len(), |(i, _)| i);
                return start + column;
            }
            start += line.len();
        }

        text.len()
    }
}

/// One error in a manifest.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    /// A message that names the field.
    pub message: String,
    /// How to fix it.
    pub hint: Option<String>,
    /// Its position.
    pub place: Option<Place>,
}

/// The errors in a manifest; never empty.
#[derive(Clone, Debug, PartialEq)]
pub struct ManifestError {
    /// In source order.
    pub problems: Vec<Problem>,
}

impl fmt::Display for ManifestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, problem) in self.problems.iter().enumerate() {
            if i > 0 {
                writeln!(f)?;
            }
            if let Some(place) = problem.place {
                write!(f, "line {}, column {}: ", place.line, place.column)?;
            }
            f.write_str(&problem.message)?;
        }

        Ok(())
    }
}

impl std::error::Error for ManifestError {}

impl From<Problem> for ManifestError {
    fn from(problem: Problem) -> Self {
        Self { problems: vec![problem] }
    }
}

/// The limit on the errors that are reported for one manifest.
const PROBLEMS_MAX: usize = 100;

/// Collects the errors in a manifest.
pub(crate) struct Problems<'t> {
    text: &'t str,
    pub found: Vec<Problem>,
}

impl<'t> Problems<'t> {
    pub fn new(text: &'t str) -> Self {
        Self { text, found: Vec::new() }
    }

    pub fn position(&self, offset: usize) -> Place {
        Place::at(self.text, offset)
    }

    /// Adds an error at a byte offset.
    pub fn add(&mut self, offset: usize, message: String, hint: Option<String>) {
        if self.found.len() < PROBLEMS_MAX {
            self.found.push(Problem { message, hint, place: Some(self.position(offset)) });
        }
    }

    pub fn add_missing(&mut self, offset: usize, path: &str) {
        self.add(offset, format!("missing field {path}"), None);
    }
}

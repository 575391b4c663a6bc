//! Output for a terminal that goes through a pager when it is longer than the screen.

use std::io::{self, Write};
use std::process::{Child, Command, Stdio};

/// Don't wrap long lines, and keep the text on the screen when the pager exits.
const DEFAULT: &str = "less -S -X -R";

/// The buffered output, and the pager once it has started.
#[derive(Debug)]
pub struct Pager {
    /// The screen height in lines.
    height: usize,
    begun: Vec<u8>,
    lines: usize,
    child: Option<Child>,
    /// No pager is available, or paging is disabled.
    is_off: bool,
}

impl Pager {
    /// Creates a pager for a screen of `height` lines.
    pub fn new(height: usize) -> Self {
        let is_off = std::env::var_os("PAGER").is_some_and(|pager| pager.is_empty() || pager == "cat");
        Self { height, begun: Vec::new(), lines: 0, child: None, is_off }
    }

    fn start(&mut self) -> io::Result<()> {
        let command = std::env::var("PAGER").unwrap_or_else(|_| DEFAULT.to_owned());
        let mut words = command.split_whitespace();
        let child = Command::new(words.next().unwrap_or("less")).args(words).stdin(Stdio::piped()).spawn();
        match child {
            Ok(child) => self.child = Some(child),
            Err(_) => self.is_off = true,
        }

        let begun = std::mem::take(&mut self.begun);
        self.write_all(&begun)
    }

    /// Writes the remaining output and waits for the pager to exit.
    pub fn finish(mut self) -> io::Result<()> {
        let written = io::stdout().write_all(&self.begun).and_then(|()| io::stdout().flush());
        if let Some(mut child) = self.child.take() {
            drop(child.stdin.take());
            child.wait()?;
        }
        written
    }
}

impl Write for Pager {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(input) = self.child.as_mut().and_then(|child| child.stdin.as_mut()) {
            return input.write(bytes);
        }
        if self.is_off {
            return io::stdout().write(bytes);
        }

        self.begun.extend_from_slice(bytes);
        self.lines += bytes.iter().filter(|byte| **byte == b'\n').count();
        if self.lines >= self.height {
            self.start()?;
        }

        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.child.as_mut().and_then(|child| child.stdin.as_mut()) {
            Some(input) => input.flush(),
            None => Ok(()),
        }
    }
}

impl Drop for Pager {
    /// Waits for the pager even after an error, so that nothing else writes to the terminal while it runs.
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.stdin.take());
            drop(child.wait());
        }
    }
}

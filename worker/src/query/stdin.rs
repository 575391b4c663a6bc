//! Spools piped input to a file, since its schema must be inferred before its rows are read.

use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;

use tempfile::NamedTempFile;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::sql::SCRIPT_BYTES_MAX;

/// The standard input, if a query reads it.
#[derive(Debug)]
pub enum Input {
    /// No query reads it.
    Unused,
    /// It is a file already: `< events.csv`.
    File(PathBuf),
    /// A full temporary copy, deleted on drop.
    Copy(NamedTempFile),
}

impl Input {
    /// Prepares stdin if the statements refer to it as `'-'`.
    pub fn for_question(sql: &str) -> Result<Self> {
        if sql.contains("'-'") || sql.contains("/dev/stdin") { Self::take() } else { Ok(Self::Unused) }
    }

    /// Prepares stdin if `path` refers to it.
    pub fn for_path(path: &str) -> Result<Self> {
        if matches!(path, "-" | "/dev/stdin") { Self::take() } else { Ok(Self::Unused) }
    }

    fn take() -> Result<Self> {
        if io::stdin().is_terminal() {
            return Ok(Self::Unused);
        }

        if let Ok(path) = std::fs::read_link("/proc/self/fd/0")
            && path.is_file()
        {
            return Ok(Self::File(path));
        }

        let failed = |error: io::Error| {
            Diagnostic::new(Code::SourceUnavailable, format!("cannot copy stdin to a temporary file: {error}"))
                .hint("set TMPDIR to a directory with enough space, or save the input to a file and query that")
        };
        let mut copy = tempfile::Builder::new().prefix("tiderace-stdin-").tempfile().map_err(failed)?;
        io::copy(&mut io::stdin().lock(), copy.as_file_mut()).map_err(failed)?;
        Ok(Self::Copy(copy))
    }

    /// Where it can be read.
    pub fn path(&self) -> Option<PathBuf> {
        match self {
            Self::Unused => None,
            Self::File(path) => Some(path.clone()),
            Self::Copy(copy) => Some(copy.path().to_owned()),
        }
    }
}

/// Reads SQL from stdin, without a byte order mark. It stops just beyond the size that the parser accepts.
pub fn statements() -> Result<String> {
    const BOM: &str = "\u{feff}";
    io::read_to_string(io::stdin().take(SCRIPT_BYTES_MAX as u64 + 1 + BOM.len() as u64))
        .map(|sql| sql.strip_prefix(BOM).unwrap_or(&sql).to_owned())
        .map_err(|error| Diagnostic::new(Code::FileUnreadable, format!("cannot read SQL from stdin: {error}")))
}

//! The dead letters of a sink's commits, in its table's folder. They wait there until a later checkpoint has taken them.
//!
//! ```text
//! refused-<hash of the unit>.jsonl        a line for each row: [code, origin, message, raw]
//! ```

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use twox_hash::XxHash3_64;

use crate::connect::Rejected;
use crate::error::{Code, Diagnostic, Result};
use crate::table_files::{self, failed};

const PREFIX: &str = "refused-";
const SUFFIX: &str = ".jsonl";

/// Replaces the letters of a unit. Returns whether it has any, or had.
pub fn write(folder: &Path, unit: &str, rows: &[Rejected]) -> Result<bool> {
    let name = format!("{PREFIX}{:016x}{SUFFIX}", XxHash3_64::oneshot(unit.as_bytes()));
    if rows.is_empty() && !folder.join(&name).exists() {
        return Ok(false);
    }

    let line = |row: &Rejected| format!("{}\n", serde_json::json!([row.code as u16, row.origin, row.message, row.raw]));
    table_files::write(folder, &name, &String::from_iter(rows.iter().map(line))).map(|()| true)
}

/// The names of the files, oldest first.
pub fn list(folder: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| failed("list", folder, &error))?,
    };

    let mut files = Vec::new();
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(PREFIX) && name.ends_with(SUFFIX) {
            files.push((entry.metadata().and_then(|file| file.modified()).ok(), name));
        }
    }

    files.sort();
    Ok(files.into_iter().map(|(_, name)| name).collect())
}

pub fn read(folder: &Path, name: &str) -> Result<Vec<Rejected>> {
    let path = folder.join(name);
    let parse = |line: &str| {
        let (code, origin, message, raw) = serde_json::from_str(line).ok()?;
        Some(Rejected { code: Code::from_number(code)?, message, origin, position: None, raw })
    };
    let damaged = || {
        Diagnostic::new(Code::CheckpointDamaged, format!("cannot read the refused rows in {}", path.display()))
            .hint("move the file elsewhere; its rows then don't reach the dead-letter table")
    };

    let unreadable = |error| failed("read", &path, &error);
    let lines = BufReader::new(File::open(&path).map_err(unreadable)?).split(b'\n');
    lines.map(|line| parse(&String::from_utf8_lossy(&line.map_err(unreadable)?)).ok_or_else(damaged)).collect()
}

/// Moves all files to another folder.
pub fn move_all(from: &Path, to: &Path) -> Result<()> {
    for name in list(from)? {
        let moved = fs::create_dir_all(to).and_then(|()| fs::rename(from.join(&name), to.join(&name)));
        moved.map_err(|error| failed("move", &from.join(&name), &error))?;
    }
    Ok(())
}

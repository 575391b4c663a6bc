//! `tiderace serve --config`: flags from a TOML file.

use std::ffi::OsString;
use std::io::Read as _;
use std::path::Path;

use clap::{Args, CommandFactory, FromArgMatches};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::format::encoding::text_of;
use toml_edit::{DocumentMut, Value};

use super::command::{Cli, Command};
use crate::args::ServeArgs;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Parses the command line again, after the flags of the file, so that its own flags win.
pub(super) fn with_file(path: &Path, mut command_line: Vec<OsString>) -> Result<ServeArgs> {
    let invalid = |why: &str| Diagnostic::new(Code::InvalidConfig, format!("{}: {}", path.display(), why.trim()));
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| invalid(&error.to_string()))? as u64 > FILE_BYTES_MAX {
        return Err(invalid(&format!("the file exceeds the limit of {FILE_BYTES_MAX} bytes")));
    }

    let text = text_of(bytes).map_err(|_| invalid("it is not a text file in UTF-8 or UTF-16"))?;
    let document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| invalid(&error.to_string()))?;
    let serve = ServeArgs::augment_args(clap::Command::new("serve"));

    let mut flags = Vec::new();
    for (key, item) in document.iter() {
        let name = key.replace('_', "-");
        let Some(flag) = serve.get_arguments().find(|flag| flag.get_long() == Some(&name) && name != "config") else {
            return Err(invalid(&format!("unknown key `{key}`")).hint("the keys are the flags in `tiderace serve --help`"));
        };

        let is_path = flag.get_value_names().is_some_and(|names| names.iter().any(|name| name == "DIR" || name == "FILE"));
        let value: OsString = match (item.as_value(), flag.get_action().takes_values()) {
            (Some(Value::Boolean(is_set)), false) => {
                flags.extend(is_set.value().then(|| OsString::from(format!("--{name}"))));
                continue;
            }
            (Some(Value::String(text)), true) if is_path => path.with_file_name(text.value()).into(),
            (Some(Value::String(text)), true) => text.value().into(),
            (Some(Value::Integer(number)), true) => number.value().to_string().into(),
            (_, true) => return Err(invalid(&format!("expected a string or an integer for `{key}`"))),
            (_, false) => return Err(invalid(&format!("expected true or false for `{key}`"))),
        };
        flags.push(OsString::from_iter([format!("--{name}=").into(), value]));
    }

    let after_serve = command_line.iter().position(|argument| argument == "serve").map_or(command_line.len(), |at| at + 1);
    command_line.splice(after_serve..after_serve, flags);

    let matches = Cli::command().args_override_self(true).try_get_matches_from(command_line);
    match matches.and_then(|matches| Cli::from_arg_matches(&matches)).map(|cli| cli.command) {
        Ok(Command::Serve(arguments)) => Ok(arguments),
        Ok(_) => Err(Diagnostic::internal("--config belongs to another command")),
        Err(error) => Err(invalid(error.to_string().trim_start_matches("error:").split("\n\n").next().unwrap_or_default())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn parse(text: &str, flags: &str) -> (std::path::PathBuf, Result<ServeArgs, String>) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("worker.toml");
        std::fs::write(&path, text).unwrap();
        let command_line = format!("tiderace serve {flags}").split_whitespace().map(OsString::from).collect();
        (folder.path().to_owned(), with_file(&path, command_line).map_err(|error| error.message))
    }

    #[test]
    fn keys_are_flags_and_paths_are_relative_to_the_file() {
        let text = "\u{feff}ordinal = 1\r\naddress = 'fd00::2'\njoin = 'Host-A'\nno_pin = true\nplanner = false\n\
                    tls-directory = 'tls'\nwork-directory = '/data'";
        let (folder, arguments) = parse(text, "--ordinal 2");
        let arguments = arguments.unwrap();
        assert_eq!((arguments.ordinal, arguments.pinning.no_pin, arguments.planner), (Some(2), true, false));
        assert_eq!((arguments.address.unwrap(), arguments.join.unwrap()), ("[fd00::2]".to_owned(), "host-a".to_owned()));
        assert_eq!((arguments.tls_directory, arguments.work_directory), (folder.join("tls"), "/data".into()));
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, expected) in [
            ("adress = 'a'", "unknown key `adress`"),
            ("address = a", "line 1"),
            ("address = 'a:8444'", "without a port"),
            ("address = 'a'\nworkers = 3", "cannot be used with"),
            ("join = ['a', 'b']", "expected a string or an integer for `join`"),
            ("no-pin = 'yes'", "expected true or false"),
        ] {
            let message = parse(text, "").1.unwrap_err();
            assert!(message.contains("worker.toml: ") && message.contains(expected), "{message}");
        }
    }
}

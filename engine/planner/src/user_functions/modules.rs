//! The WebAssembly modules of a job. Checkpoints store them, since a restore plans the old job again after a file has changed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tiderace_wasm::Module;
use twox_hash::XxHash3_64;

use crate::error::{Code, Diagnostic, Result};

/// The size of all modules of a job together.
const BYTES_MAX: usize = 8 << 20;

/// Modules by their paths in the SQL.
#[derive(Clone, Debug, Default)]
pub(crate) struct Modules(BTreeMap<String, Module>);

impl Modules {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the module at `path`, unless it is there already. It is taken from `stored`, or else read.
    pub(crate) fn load(&mut self, path: &str, stored: &Self) -> Result<Module> {
        let known = self.0.get(path).or_else(|| stored.0.get(path)).cloned();
        let module = known.map_or_else(|| self.read(path), Ok)?;
        self.0.insert(path.to_owned(), module.clone());
        Ok(module)
    }

    fn read(&self, path: &str) -> Result<Module> {
        let source = read_file(path).map_err(|error| {
            Diagnostic::new(Code::FileUnreadable, format!("cannot read module '{path}': {error}"))
                .hint("a relative path starts at the working directory; on Kubernetes, mount the file from a ConfigMap")
        })?;
        if source.len() + self.0.values().map(|module| module.binary().len()).sum::<usize>() > BYTES_MAX {
            let message = format!("with '{path}', the job's modules exceed {} MiB", BYTES_MAX >> 20);
            return Err(Diagnostic::new(Code::InvalidFunction, message).hint("build it for size, without debug information"));
        }

        Module::new(&source).map_err(|error| unusable(path, &error))
    }

    /// A name and a digest for each module, which become part of the job's definition.
    pub(crate) fn digests(&self) -> impl Iterator<Item = (String, String)> {
        self.0.values().enumerate().map(|(index, module)| (format!("module {index}"), digest(module)))
    }
}

pub(crate) fn digest(module: &Module) -> String {
    format!("{:016x}", XxHash3_64::oneshot(module.binary()))
}

pub(crate) fn unusable(path: &str, error: &tiderace_wasm::Error) -> Diagnostic {
    Diagnostic::new(Code::InvalidFunction, format!("cannot use module '{path}': {error}"))
        .hint("build it for wasm32, without WASI or SIMD; it must export `memory`, `tiderace_input` and the function")
}

fn read_file(path: &str) -> io::Result<Vec<u8>> {
    // Opening a pipe could wait for ever.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

impl Serialize for Modules {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(path, module)| (path, BASE64_STANDARD.encode(module.binary()))))
    }
}

impl<'de> Deserialize<'de> for Modules {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut modules = BTreeMap::new();
        for (path, text) in BTreeMap::<String, String>::deserialize(deserializer)? {
            let binary = BASE64_STANDARD.decode(text).map_err(de::Error::custom)?;
            modules.insert(path, Module::new(&binary).map_err(de::Error::custom)?);
        }
        Ok(Self(modules))
    }
}

//! Validates and translates a module.

use std::fmt;
use std::sync::Arc;

use wasmi::{CompilationMode, Config, Engine};

use crate::error::{Error, Result};

/// How deeply a module's functions may call each other. Their frames are on the heap.
const CALL_DEPTH_MAX: usize = 1000;

/// A valid module without imports.
#[derive(Clone)]
pub struct Module {
    pub(crate) translated: wasmi::Module,
    binary: Arc<[u8]>,
}

impl Module {
    /// Takes the binary format or the text format.
    pub fn new(source: &[u8]) -> Result<Self> {
        let binary = wat::parse_bytes(source).map_err(|error| Error::Module(syntax_error(&error)))?;
        let mut config = Config::default();

        // Lazy translation would charge its fuel to whichever row comes first.
        config.consume_fuel(true).compilation_mode(CompilationMode::Eager);
        config.set_max_recursion_depth(CALL_DEPTH_MAX).wasm_multi_memory(false).ignore_custom_sections(true);

        let translated = wasmi::Module::new(&Engine::new(&config), &binary).map_err(|error| Error::Module(error.to_string()))?;
        if let Some(import) = translated.imports().next() {
            let module = import.module();
            let name = import.name();
            return Err(Error::Module(format!("it imports `{module}.{name}`, but a module can have no imports")));
        }

        Ok(Self { translated, binary: binary.into() })
    }

    /// The module in the binary format.
    #[must_use]
    pub fn binary(&self) -> &[u8] {
        &self.binary
    }
}

impl fmt::Debug for Module {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Module").field("bytes", &self.binary.len()).finish()
    }
}

/// The message and its position, without the quoted line: a mistaken path may name a file of secrets.
fn syntax_error(error: &wat::Error) -> String {
    let text = error.to_string();
    let mut lines = text.lines();
    let message = lines.next().unwrap_or_default();
    match lines.next().and_then(|place| place.rsplit(':').nth(1)) {
        Some(line) => format!("line {line}: {message}"),
        None => message.to_owned(),
    }
}

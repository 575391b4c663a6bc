//! Interrupts a sink at a step of its commit: by pausing its process, or by a hook within this one.

use std::sync::{Arc, Mutex};

use super::process;
use crate::error::Result;
use crate::lock;

struct Entry {
    id_start: String,
    id_end: String,
    step: &'static str,
    action: Box<dyn Fn() -> Result<()> + Send + Sync>,
}

static HOOKS: Mutex<Vec<Arc<Entry>>> = Mutex::new(Vec::new());

/// An action that runs at a step until this is dropped. If it fails, the sink stops there, as if it had crashed.
pub struct Hook(Arc<Entry>);

impl Hook {
    /// For a worker's sink `o` with this prefix of the transactional id.
    pub fn new(prefix: &str, worker: usize, step: &'static str, action: impl Fn() -> Result<()> + Send + Sync + 'static) -> Self {
        let id_end = if worker == 0 { "-o".to_owned() } else { format!("-o-{worker}") };
        let entry = Arc::new(Entry { id_start: format!("{prefix}-"), id_end, step, action: Box::new(action) });
        lock(&HOOKS).push(entry.clone());
        Self(entry)
    }
}

impl Drop for Hook {
    fn drop(&mut self) {
        lock(&HOOKS).retain(|entry| !Arc::ptr_eq(entry, &self.0));
    }
}

fn hook(id: &str, name: &str) -> Option<Arc<Entry>> {
    lock(&HOOKS).iter().find(|hook| hook.step == name && id.starts_with(&hook.id_start) && id.ends_with(&hook.id_end)).cloned()
}

pub fn is_step(id: &str, name: &str) -> bool {
    process::is_step(name) || hook(id, name).is_some()
}

pub fn step(id: &str, name: &str) -> Result<()> {
    process::step(name);
    hook(id, name).map_or(Ok(()), |hook| (hook.action)())
}

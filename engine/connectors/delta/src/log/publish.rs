//! Creates commit files.

use bytes::Bytes;
use serde_json::{Value, json};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_lake::table::Outcome;
use uuid::Uuid;

use super::action::Action;
use super::{Log, now_ms};

impl Log {
    /// Writes a version unless it exists. `info` has the fields of `commitInfo` that depend on the operation.
    pub fn publish(&self, version: u64, mut info: Value, actions: &[Action]) -> Result<Outcome> {
        self.check_conditional_writes()?;
        info["timestamp"] = now_ms().into();
        info["operationParameters"] = json!({});
        info["engineInfo"] = concat!("Tiderace/", env!("CARGO_PKG_VERSION")).into();
        info["txnId"] = Uuid::new_v4().to_string().into();

        let mut content = Vec::new();
        for action in [&Action::CommitInfo(info)].into_iter().chain(actions) {
            serde_json::to_writer(&mut content, action).map_err(Diagnostic::internal)?;
            content.push(b'\n');
        }

        let location = self.commit_file(version);
        let content = Bytes::from(content);

        // After a lost answer, the retry finds our own file; `txnId` makes its content unique.
        let is_ours = self.store.put_if_absent(&location, &content)? || self.store.get_if_exists(&location)? == Some(content);
        Ok(if is_ours { Outcome::Committed } else { Outcome::Unconfirmed })
    }

    pub fn check_conditional_writes(&self) -> Result<()> {
        if self.has_conditional_writes.get().is_some() {
            return Ok(());
        }

        if !self.store.has_conditional_writes(&format!("{}/_tiderace-probe-", self.root))? {
            let message = format!("cannot write {self}: the object store ignores conditional writes, so commits could be lost");
            return Err(Diagnostic::new(Code::TableUnsupported, message)
                .hint("use a store that supports 'If-None-Match' on PUT, and check that no proxy removes this header"));
        }

        self.has_conditional_writes.get_or_init(|| ());
        Ok(())
    }
}

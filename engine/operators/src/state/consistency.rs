//! The setting `consistency`.

use crate::error::{Code, Diagnostic, Result};
use crate::{LastRejected, RowAccounts};

/// How the delete of a row that was never inserted is handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// The job fails.
    #[default]
    Strict,
    /// The delete is counted among the node's rejected rows, and has no other effect.
    Lenient,
}

impl Consistency {
    /// Reports `count` such deletes. After `Ok` the operator ignores them.
    #[cold]
    pub fn missing_row(self, rows: &mut RowAccounts, count: u64) -> Result<()> {
        const WHAT: &str = "retraction of a row that was never inserted";

        let code = Code::NegativeWeight;
        if count == 0 {
            return Ok(());
        }

        if self == Self::Strict {
            return Err(Diagnostic::new(code, format!("operator `{}`: {WHAT}", rows.node)).hint(
                "check the input for changes that repeat or arrive out of order. If the changelog just starts midstream, \
                 SET 'consistency' = 'lenient' to count and ignore such deletes. The job keeps its checkpoint, unless that adds a KnownRows node to its plan (TR-4002)",
            ));
        }

        match rows.rejected.iter_mut().find(|(known, _)| *known == code) {
            Some((_, sum)) => *sum = sum.saturating_add(count),
            None => {
                rows.rejected.push((code, count));
                rows.last_rejected.push(LastRejected {
                    code,
                    message: WHAT.to_owned(),
                    origin: rows.node.clone(),
                    position: None,
                });
            }
        }

        Ok(())
    }
}

//! A core's position: the entries of the nested source that it reads, and one entry for its phase.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::connect::Position;
use crate::error::{Code, Diagnostic, Result};
use crate::overlap::RowCounts;
use crate::switch::Boundary;

/// Nested sources must not use this key.
pub const PHASE_KEY: u64 = u64::MAX;
/// The rows that the core has skipped in the topic. The live source must not use this key.
pub const SKIPPED_KEY: u64 = u64::MAX - 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The core has delivered nothing.
    Indexing,
    History(Boundary),
    /// Then all cores have finished the history, whatever their own phase.
    Live(Boundary),
}

impl Phase {
    pub fn entry(&self) -> (u64, Value) {
        (PHASE_KEY, serde_json::json!(self))
    }

    pub fn is_live(&self) -> bool {
        matches!(self, Self::Live(_))
    }

    /// The positions of other workers' cores are empty.
    fn of(position: &Position) -> Result<Self> {
        let phase = position.get(&PHASE_KEY).and_then(|entry| Self::deserialize(entry).ok());
        phase.or(position.is_empty().then_some(Self::Indexing)).ok_or_else(invalid)
    }
}

/// The most advanced phase of these cores, and their positions in the nested source of that phase.
pub fn unpack(positions: &[Position]) -> Result<(Phase, Vec<Position>)> {
    let phases = positions.iter().map(Phase::of).collect::<Result<Vec<_>>>()?;
    let latest = phases.iter().max_by_key(|phase| (phase.is_live(), matches!(phase, Phase::History(_))));
    let latest = latest.cloned().unwrap_or(Phase::Indexing);
    let nested = positions.iter().zip(&phases).map(|(position, phase)| {
        let end = if phase.is_live() { SKIPPED_KEY } else { PHASE_KEY };
        let entries = position.range(..end).filter(|_| phase.is_live() == latest.is_live());
        entries.map(|(key, value)| (*key, value.clone())).collect()
    });

    let nested = nested.collect();
    Ok((latest, nested))
}

/// The rows that these cores have skipped in the topic; `None` if they have counted none.
pub fn skipped(positions: &[Position]) -> Result<Option<RowCounts>> {
    let mut total: Option<RowCounts> = None;
    for position in positions {
        if let Some(entry) = position.get(&SKIPPED_KEY)
            && Phase::of(position)?.is_live()
        {
            total.get_or_insert_default().merge(&RowCounts::deserialize(entry).map_err(|_| invalid())?);
        }
    }

    Ok(total)
}

fn invalid() -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, "the checkpoint has no valid position for this hybrid source")
}

//! Brings a worker's state back to its own volume, which may be outdated or empty.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use tiderace_base::error::Result;
use tiderace_cluster::CopyStore as _;

use super::claim::{self, Own, asking, copy_from};
use super::link::{Link, Outcome, Transport, Trouble};
use super::message::Operation;
use super::register::{Finding, Survey};
use super::{Copies, Settings};

/// Where a worker's state is.
enum Whereabouts {
    Home,
    /// The home is up to date, but another worker runs the owner.
    Standby,
    /// This worker runs the owner, and will bring the home up to date.
    HeldBy(usize),
    /// Nobody runs it, or the start has yet to claim it.
    Unattended,
}

impl Copies {
    /// Call it before a start reads the volume. That then has the worker's state, or, while another worker runs it, enough to plan
    /// the job.
    ///
    /// `patience` is how long others may need to take over. `is_optional` lets a new start go on without any current copy.
    pub fn recover(
        &self,
        transport: &dyn Transport,
        patience: Duration,
        is_optional: bool,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<()> {
        let Settings { ordinal: owner, workers, wanted, ref start, .. } = self.settings;
        let record = self.standing(owner).record;

        // The others forget a worker that a rescale has removed, and every record of a job that no longer keeps copies.
        let is_claimed = record.as_ref().is_some_and(|record| record.start == *start && record.holder == owner);
        let may_have_copies = self.is_asked_for && transport.workers() > 1 && (wanted > 1 || !self.has_unrecorded_state());
        if is_claimed && (wanted == 1 || owner >= workers) || record.is_none() && !may_have_copies {
            return Ok(());
        }

        let link = Link { copies: self, transport, owner, generation: 0, is_cancelled };
        let recover = || loop {
            match find(&link, patience)? {
                (Whereabouts::Home | Whereabouts::Standby, _) => return Ok(()),
                (Whereabouts::HeldBy(holder), _) => {
                    match copy_from(&Link { generation: self.standing(owner).promised, ..link }, holder, true) {
                        Err(Trouble::Peer(_) | Trouble::Changed | Trouble::InUse | Trouble::Superseded) => {
                            link.wait_for(format!("its checkpoint from worker {holder}"))?;
                        }
                        copied => return copied,
                    }
                }
                (Whereabouts::Unattended, is_new_start) => {
                    if claim::attempt(&link, if is_optional && is_new_start { Own::LastResort } else { Own::Trusted })?.is_some()
                    {
                        self.end_use(owner);
                        return Ok(());
                    }
                }
            }
        };
        self.finish(recover())
    }

    /// Makes this worker's copy of an absent worker's volume current, for a start that runs that worker here.
    pub fn recover_absent(&self, owner: usize, transport: &dyn Transport, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        let claimed = claim::claim(&Link { copies: self, transport, owner, generation: 0, is_cancelled }, Own::Trusted);
        self.set_wait(owner, None);
        claimed.map(|_| self.end_use(owner)).map_err(|trouble| trouble.diagnostic(owner))
    }

    /// Waits while another worker runs this one and has not brought this volume up to date, so that the job doesn't stop
    /// for that long. Returns whether it is now a standby for its own state, which its own record may not say yet.
    pub(crate) fn wait_for_repair(
        &self,
        transport: &dyn Transport,
        patience: Duration,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<bool> {
        let link = Link { copies: self, transport, owner: self.settings.ordinal, generation: 0, is_cancelled };
        let wait = || loop {
            match find(&link, patience)?.0 {
                Whereabouts::HeldBy(holder) => {
                    link.wait_for(format!("worker {holder}, which does its work, to bring its volume up to date"))?;
                }
                found => return Ok(matches!(found, Whereabouts::Standby)),
            }
        };
        self.finish(wait())
    }

    fn finish<T>(&self, outcome: Outcome<T>) -> Result<T> {
        self.set_wait(self.settings.ordinal, None);
        outcome.map_err(|trouble| trouble.diagnostic(self.settings.ordinal))
    }
}

/// Also returns whether the state was last claimed by another start.
fn find(link: &Link<'_>, patience: Duration) -> Outcome<(Whereabouts, bool)> {
    let owner = link.owner;
    let mut unattended_since = None;
    loop {
        let survey = Survey::take(link, Operation::Read)?;
        let record = match survey.finding() {
            Finding::Unknown => {
                link.wait_for(asking(owner, &survey))?;
                continue;
            }
            Finding::Known(record) if record.start == link.copies.settings.start => record,
            Finding::Known(_) | Finding::New => return Ok((Whereabouts::Unattended, true)),
            Finding::Forgotten => {
                let mut records = survey.answers.values().filter_map(|standing| standing.record.as_ref());
                return Ok((Whereabouts::Unattended, records.all(|record| record.start != link.copies.settings.start)));
            }
        };

        // A volume that was set back to before its own last claim is outdated, whatever the record says.
        let position = survey.answers.get(&owner).and_then(|standing| standing.position);
        let is_whole = position.is_some_and(|(generation, _)| record.holder != owner || generation >= record.generation);
        if record.current.contains(&owner) && is_whole {
            return Ok((if record.holder == owner { Whereabouts::Home } else { Whereabouts::Standby }, false));
        }
        if record.holder != owner && survey.answers.get(&record.holder).is_some_and(|standing| standing.is_in_use) {
            return Ok((Whereabouts::HeldBy(record.holder), false));
        }
        if unattended_since.get_or_insert_with(Instant::now).elapsed() >= patience {
            return Ok((Whereabouts::Unattended, false));
        }

        link.wait_for("another worker to do its work while it fetches its state".to_owned())?;
    }
}

/// The volumes of workers that don't run.
#[derive(Debug)]
struct Folders(Vec<Arc<Copies>>);

impl Transport for Folders {
    fn send(&self, worker: usize, message: Vec<u8>) -> Receiver<Result<Vec<u8>, String>> {
        let (sender, receiver) = channel();
        let _never_closed = sender.send(Ok(self.0[worker].answer(&message)));
        receiver
    }

    fn workers(&self) -> usize {
        self.0.len()
    }

    fn is_live(&self) -> bool {
        false
    }
}

/// Brings the state of all workers of a job home, while none of them runs and all volumes are on this machine. The `optional` ones
/// need not have a copy left.
pub fn recover_all(volumes: impl Iterator<Item = Settings>, optional: Range<usize>) -> Result<()> {
    let folders = Folders(volumes.map(Copies::open).collect::<Result<_>>()?);
    let is_optional = |copies: &Copies| optional.contains(&copies.settings.ordinal);
    folders.0.iter().try_for_each(|copies| copies.recover(&folders, Duration::ZERO, is_optional(copies), &|| false))
}

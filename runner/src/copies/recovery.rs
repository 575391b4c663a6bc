//! Brings a worker's state back to its own volume, which may be outdated or empty.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use tiderace_base::error::{Diagnostic, Result};
use tiderace_cluster::CopyStore as _;

use super::claim::{self, Own, asking, copy_from, forgotten, missing};
use super::link::{Link, Outcome, Transport, Trouble};
use super::message::Operation;
use super::register::{Finding, Survey};
use super::{Copies, Settings};

/// What a start knows of the state that it recovers.
#[derive(Clone, Copy)]
pub struct Recovery<'a> {
    /// How long others may need to take over.
    pub patience: Duration,
    /// A new start may go on without any current copy.
    pub is_optional: bool,
    /// An empty volume asks the others even if the job keeps no copies, as it may have kept some until this start.
    pub expects_state: bool,
    /// Is given the error if all state has copies left, but too few volumes to tell whether they are current. They are used if it
    /// succeeds.
    pub consent: &'a dyn Fn(Diagnostic) -> Result<()>,
}

impl Default for Recovery<'_> {
    fn default() -> Self {
        Self { patience: Duration::ZERO, is_optional: false, expects_state: false, consent: &Err }
    }
}

/// Where a worker's state is.
enum Whereabouts {
    Home,
    /// The home is up to date, but another worker runs the owner.
    Standby,
    /// This worker runs the owner, and will bring the home up to date.
    HeldBy(usize),
    /// Nobody runs it, or the start has yet to claim it.
    Unattended,
    /// It has never had copies.
    Unrecorded,
    /// Too many volumes are empty to tell.
    Forgotten,
}

impl Copies {
    /// Call it before a start reads the volume. That then has the worker's state, or, while another worker runs it, enough to plan
    /// the job.
    pub fn recover(&self, transport: &dyn Transport, recovery: Recovery<'_>, is_cancelled: &dyn Fn() -> bool) -> Result<()> {
        let Settings { ordinal: owner, workers, wanted, ref start, .. } = self.settings;
        let Recovery { patience, is_optional, expects_state, .. } = recovery;
        let record = self.standing(owner).record;

        // The others forget a worker that a rescale has removed, and every record of a job that no longer keeps copies.
        let is_claimed = record.as_ref().is_some_and(|record| record.start == *start && record.holder == owner);
        let may_have_had_copies = self.is_asked_for || expects_state && !is_optional;
        let may_have_copies = may_have_had_copies && transport.workers() > 1 && (wanted > 1 || !self.has_unrecorded_state());
        if is_claimed && (wanted == 1 || owner >= workers) || record.is_none() && !may_have_copies {
            return Ok(());
        }

        let link = Link { copies: self, transport, owner, generation: 0, is_cancelled };
        let recover = || loop {
            let (whereabouts, is_new_start) = find(&link, patience, is_optional)?;
            let own = match whereabouts {
                Whereabouts::Home | Whereabouts::Standby => return Ok(()),
                Whereabouts::Unrecorded if !self.is_asked_for => return Ok(()),
                Whereabouts::HeldBy(holder) => {
                    let cause = match copy_from(&Link { generation: self.standing(owner).promised, ..link }, holder, true) {
                        Err(Trouble::Peer(reason)) => format!(" ({reason})"),
                        Err(Trouble::Changed | Trouble::InUse | Trouble::Superseded) => String::new(),
                        copied => return copied,
                    };
                    link.wait_for(format!("its checkpoint from worker {holder}{cause}"))?;
                    continue;
                }
                _ if is_optional && is_new_start => Own::LastResort,
                Whereabouts::Forgotten if !self.has_unrecorded_state() => ask_for_consent(&link, recovery)?,
                Whereabouts::Unattended | Whereabouts::Unrecorded | Whereabouts::Forgotten => Own::Returned,
            };

            if claim::attempt(&link, own)?.is_some() {
                self.end_use(owner);
                return Ok(());
            }
        };
        self.finish(recover())
    }

    /// Makes this worker's copy of an absent worker's volume current, for a start that takes that worker's part here.
    ///
    /// Returns false for a donor of which no other worker has a current copy. It may have been added by a rescale that was taken
    /// back, so only the start can tell whether it is needed.
    pub fn recover_absent(
        &self,
        owner: usize,
        transport: &dyn Transport,
        recovery: Recovery<'_>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<bool> {
        let link = Link { copies: self, transport, owner, generation: 0, is_cancelled };
        let is_donor = owner >= self.settings.workers;
        let recover = || {
            let own = match survey(&link, owner, is_donor)?.finding() {
                Finding::Known(record) if record.current.iter().any(|worker| *worker != owner) => Own::Trusted,
                _ if is_donor => return Ok(false),
                Finding::Forgotten(_) => ask_for_consent(&link, recovery)?,
                Finding::Known(_) | Finding::New | Finding::Unknown => Own::Trusted,
            };

            claim::claim(&link, own)?;
            self.end_use(owner);
            Ok(true)
        };

        let recovered: Outcome<bool> = recover();
        self.set_wait(owner, None);
        recovered.map_err(|trouble| trouble.diagnostic(owner))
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
            match find(&link, patience, false)?.0 {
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

/// Asks who has the state of `owner`, until the answers have a finding.
fn survey(link: &Link<'_>, owner: usize, is_optional: bool) -> Outcome<Survey> {
    loop {
        let survey = Survey::take_for(&Link { owner, ..*link }, Operation::Read, is_optional)?;
        if !matches!(survey.finding(), Finding::Unknown) {
            return Ok(survey);
        }
        link.wait_for(asking(owner, &survey))?;
    }
}

/// Nobody is asked unless every worker's state has a copy left, as the job could not go on anyway.
fn ask_for_consent(link: &Link<'_>, recovery: Recovery<'_>) -> Outcome<Own> {
    for owner in 0..link.copies.settings.workers {
        let survey = survey(link, owner, false)?;
        if let Finding::Known(record) | Finding::Forgotten(record) = survey.finding()
            && !record.current.iter().any(|worker| survey.may_have_copy(*worker))
        {
            return Err(Trouble::Failed(missing(owner, record)));
        }
    }

    (recovery.consent)(forgotten(link.owner)).map_err(Trouble::Failed)?;
    Ok(Own::Unconfirmed)
}

/// Also returns whether the state was last claimed by another start.
fn find(link: &Link<'_>, patience: Duration, is_optional: bool) -> Outcome<(Whereabouts, bool)> {
    let owner = link.owner;
    let mut unattended_since = None;
    loop {
        let survey = survey(link, owner, is_optional)?;
        let record = match survey.finding() {
            Finding::Unknown => continue,
            Finding::Known(record) if record.start == link.copies.settings.start => record,
            Finding::Known(_) => return Ok((Whereabouts::Unattended, true)),
            Finding::New => return Ok((Whereabouts::Unrecorded, true)),
            Finding::Forgotten(_) => {
                let mut records = survey.answers.values().filter_map(|standing| standing.record.as_ref());
                return Ok((Whereabouts::Forgotten, records.all(|record| record.start != link.copies.settings.start)));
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
    for copies in &folders.0 {
        let is_optional = optional.contains(&copies.settings.ordinal);
        copies.recover(&folders, Recovery { is_optional, ..Recovery::default() }, &|| false)?;
    }
    Ok(())
}

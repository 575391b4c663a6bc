//! Takes a worker's state over: fences its earlier holders, and makes this worker's copy equal to a current one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tiderace_base::error::{Code, Diagnostic};
use tiderace_runtime::runtime::defects::Defect;
use tiderace_runtime::runtime::files::{Failure, FileSet, Flaw, Progress};

use super::link::{Link, Outcome, Peer, Trouble};
use super::message::{Batch, CopyRecord, Operation};
use super::register::{Finding, Survey};
use super::tree::{Digests, Kind, Layout, fingerprint};
use super::upload::Upload;
use crate::workers_text;

/// A smaller fetch is reported only if it takes long. One that fails again and again would otherwise flood the log.
const ANNOUNCED_BYTES_MIN: u64 = 1 << 20;

/// How a claim treats this worker's own copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Own {
    /// It is used if it is current.
    Trusted,
    /// A run could not read it, so any other current copy is better.
    Suspect,
    /// It is also used, however empty, if the record names no other. The claim then forgets no copy, and the start finds out
    /// whether a checkpoint needs what is missing, as in a job without copies.
    Returned,
    /// It is also used if no current copy is left, as the start doesn't need one.
    LastResort,
    /// It is used if the remaining volumes take it for current, although they are too few to know.
    Unconfirmed,
}

/// A worker's state that this process may run on. It is in use until [`Copies::end_use`](super::Copies::end_use).
pub(super) struct Claimed {
    pub record: CopyRecord,
    pub layout: Layout,
    pub digests: Digests,
}

/// What a survey allows.
enum Plan {
    Wait(String),
    /// The workers to fetch from, the best first, and those that stay current.
    Use(Vec<usize>, BTreeSet<usize>),
}

pub(super) fn claim(link: &Link<'_>, own: Own) -> Outcome<Claimed> {
    loop {
        if let Some(claimed) = attempt(link, own)? {
            return Ok(claimed);
        }
    }
}

/// `None`, after a pause, if it is to be tried again.
pub(super) fn attempt(link: &Link<'_>, own: Own) -> Outcome<Option<Claimed>> {
    let owner = link.owner;
    let waits_for = match try_claim(link, own) {
        Ok(Ok(claimed)) => return Ok(Some(claimed)),
        Ok(Err(waits_for)) => waits_for,
        Err(Trouble::Peer(reason)) => format!("a copy of the state of worker {owner} ({reason})"),
        Err(Trouble::InUse | Trouble::Changed | Trouble::Superseded) => format!("another process to release worker {owner}"),
        Err(trouble) => return Err(trouble),
    };
    link.wait_for(waits_for).map(|()| None)
}

fn try_claim(link: &Link<'_>, own: Own) -> Outcome<Result<Claimed, String>> {
    // A promise ends the run of the present holder, so it is asked for only if the claim can succeed.
    let survey = Survey::take_for(link, Operation::Read, own == Own::LastResort)?;
    if let Plan::Wait(what) = plan(link, &survey, own)? {
        return Ok(Err(what));
    }

    // A run finds damage to its tables itself, before it copies anything.
    let is_checked =
        |path: &str| own == Own::Suspect || Kind::of(path) != Kind::Data || link.copies.settings.layout.is_irreplaceable(path);
    link.copies.check(link.owner, &is_checked).map_err(Trouble::Failed)?;

    let link = &Link { generation: survey.next_generation(link.ordinal()), ..*link };
    let survey = Survey::take_for(link, Operation::Promise, own == Own::LastResort)?;
    let (sources, mut current) = match plan(link, &survey, own)? {
        Plan::Wait(what) => return Ok(Err(what)),
        Plan::Use(sources, current) => (sources, current),
    };

    let mut fetched = Ok(());
    for source in sources {
        fetched = if source == link.ordinal() { Ok(()) } else { copy_from(link, source, false) };
        if !matches!(fetched, Err(Trouble::Peer(_) | Trouble::InUse | Trouble::Changed)) {
            break;
        }
    }

    fetched?;
    let settings = &link.copies.settings;
    let holder = link.ordinal();

    // The others stay current until this holder has loaded the state and goes on without them. A job without copies never tells them.
    current.retain(|_| settings.wanted > 1);
    current.insert(holder);

    let record = CopyRecord {
        generation: link.generation,
        revision: 0,
        start: settings.start.clone(),
        workers: settings.workers,
        holder,
        current,
    };

    let (layout, digests) =
        link.copies.begin_use(link.owner, link.generation).map_err(Trouble::Failed)?.ok_or(Trouble::Superseded)?;
    survey.write(link, &record).inspect_err(|_| link.copies.end_use(link.owner))?;
    Ok(Ok(Claimed { record, layout, digests }))
}

fn plan(link: &Link<'_>, survey: &Survey, own: Own) -> Outcome<Plan> {
    let owner = link.owner;
    let ordinal = link.ordinal();
    let as_it_is = || Ok(Plan::Use(vec![ordinal], BTreeSet::new()));
    let lost = |error: Diagnostic| if own == Own::LastResort { as_it_is() } else { Err(Trouble::Failed(error)) };
    let record = match survey.finding() {
        _ if survey.answers.get(&ordinal).is_some_and(|standing| standing.is_in_use) => return Err(Trouble::InUse),
        Finding::Unknown => return Ok(Plan::Wait(asking(owner, survey))),
        Finding::New => return as_it_is(),
        // Some volume has kept a record of an earlier time with copies.
        Finding::Forgotten(_) if owner == ordinal && link.copies.has_unrecorded_state() => return as_it_is(),
        Finding::Forgotten(record) if own == Own::Unconfirmed => record,
        Finding::Forgotten(_) => return lost(forgotten(owner)),
        Finding::Known(record) => record,
    };

    let is_whole = |worker: &usize| survey.answers.get(worker).is_some_and(|standing| standing.position.is_some());
    let current = BTreeSet::from_iter(record.current.iter().copied().filter(|worker| survey.may_have_copy(*worker)));
    let mut sources =
        Vec::from_iter(current.iter().copied().filter(|worker| is_whole(worker) && !survey.answers[worker].is_in_use));

    // The furthest, as any other may be a volume that was restored from a backup.
    let is_suspect = |worker: usize| worker == ordinal && own == Own::Suspect;
    sources.sort_by_key(|worker| (is_suspect(*worker), Reverse(survey.answers[worker].position), *worker != ordinal));

    let damage = survey.answers.get(&ordinal).and_then(|standing| standing.damage.as_ref());
    match (sources.is_empty(), current.is_empty()) {
        (false, _) => Ok(Plan::Use(sources, current)),
        (true, false) => {
            Ok(Plan::Wait(format!("the state of worker {owner}, which is only on {}", workers_text(&Vec::from_iter(current)))))
        }
        (true, true) => match damage.filter(|_| record.current.contains(&ordinal)) {
            // A run could take the damage for an interrupted write, and lose acknowledged rows.
            Some(path) if Kind::of(path) == Kind::Log && own != Own::LastResort => {
                let file = link.copies.settings.layout.root.join(path);
                Err(Trouble::Damaged(link.copies.path_of(owner, &file)))
            }
            // The run may not need the file, and otherwise names it.
            Some(_) => as_it_is(),
            None if own == Own::Returned && record.current.iter().eq([&ordinal]) && !Defect::NeedsVolumeWithoutState.is_on() => {
                as_it_is()
            }
            None => lost(missing(owner, record)),
        },
    }
}

/// What a survey without a finding waits for.
pub(super) fn asking(owner: usize, survey: &Survey) -> String {
    format!("{} to tell who has the state of worker {owner}", workers_text(&survey.silent()))
}

pub(super) fn forgotten(owner: usize) -> Diagnostic {
    lost(owner, "most volumes are empty, so it is unknown which copy is current")
}

pub(super) fn missing(owner: usize, record: &CopyRecord) -> Diagnostic {
    let workers = workers_text(&Vec::from_iter(record.current.iter().copied()));
    lost(owner, &format!("it was on {workers}, and is missing or damaged there"))
}

fn lost(owner: usize, why: &str) -> Diagnostic {
    Diagnostic::new(Code::StateLost, format!("no current copy of the state of worker {owner} is left: {why}"))
        .hint("nothing was changed; attach the original volumes again, or restore the job from a snapshot")
}

/// Makes this worker's copy equal to that of `source`, or only adds its metadata. The copy then doesn't count as whole.
pub(super) fn copy_from(link: &Link<'_>, source: usize, is_metadata_only: bool) -> Outcome<()> {
    let mut theirs = link.list(source, is_metadata_only)?;
    let ordinal = link.ordinal();
    if theirs.position.is_none() && !is_metadata_only {
        return Err(Trouble::Peer(format!("that of worker {source} is damaged")));
    }

    theirs.files.retain(|path, _| link.copies.settings.layout.includes(path));
    link.call(ordinal, Operation::Unstage, &[])?;
    let ours = match link.list(ordinal, is_metadata_only) {
        // One of these small files is damaged, so all are replaced.
        Err(Trouble::Peer(_)) if is_metadata_only => FileSet::default(),
        listed => listed?.files,
    };
    let base = link.copies.standing(link.owner).position;

    let mut batch = Batch { base, log_lengths: theirs.log_lengths, clears_staged: true, ..Batch::default() };
    if !is_metadata_only {
        batch.position = Some((link.generation, 0));
        batch.removals = ours.paths().filter(|path| theirs.files.get(path).is_none()).cloned().collect();
        batch.fingerprint = Some(fingerprint(theirs.files.iter().map(|(path, digest)| (path, digest.bytes))));
    }
    theirs.files.retain(|path, digest| ours.get(path) != Some(digest));

    let upload = stage(link, source, &theirs.files, &mut batch)?;
    upload.commit(batch)?;
    let bytes = theirs.files.bytes();
    tracing::info!(bytes, "fetched what was missing of the state of worker {} from worker {source}", link.owner);
    Ok(())
}

/// Fetches `files` from the copy of `source`, and adds them to `batch`. They get their names when that is committed.
fn stage<'a>(link: &Link<'a>, source: usize, files: &FileSet, batch: &mut Batch) -> Outcome<Upload<'a>> {
    let Link { copies, owner, .. } = *link;
    let label = format!("the state of worker {owner} from worker {source}:");
    let say = |text: &str| _ = copies.set_wait(owner, Some(text.to_owned()));
    let progress = Progress::new(&label, files.bytes(), &say);
    if files.bytes() >= ANNOUNCED_BYTES_MIN {
        progress.report();
    }

    let peer = Peer { link: *link, worker: source };
    let mut upload = Upload::new(*link, link.ordinal());
    for (path, expected) in files.iter() {
        let staged = upload.add(&peer, path, expected, &progress).map_err(|failure| match failure {
            Failure::Flawed(Flaw::Checksum) => Trouble::Peer(format!("{path} on worker {source} has changed or is damaged")),
            failure => failure.into(),
        })?;
        batch.puts.insert(path.clone(), staged);
    }

    Ok(upload)
}

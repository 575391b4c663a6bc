//! Verifies that the workers of a job see the same watched folder.
//!
//! A file is read by the core that its name hashes to, so a file that only another worker sees would be skipped. Listings cannot
//! be compared while the folder changes, device and inode numbers differ between mounts of one volume, and the folder may be
//! read-only. So each worker asks a file's owner whether it has the same file:
//!
//! ```text
//! asker: lists the file ── question ──▶ owner: looks it up; if it is missing or differs, again after a grace period
//! asker ◀── answer ──────────────────── after a "no" and a grace period of its own, an unchanged file fails the job
//! ```
//! Only an answer can fail the job, never its absence, so a slow or paused worker is not mistaken for one with another folder.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::hash::Hasher as _;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::known::{KnownFiles, name_of};
use super::lull::{Activity, Lull};
use super::position::StoredPath;
use crate::builtin::filesystem::failure::unreadable;
use crate::builtin::filesystem::listing::FILES_MAX;
use crate::connect::{CoreInit, JobRun};
use crate::error::{Code, Diagnostic, Result};

/// How many of a worker's questions may be open. This bounds every queue of messages.
const QUESTIONS_MAX: usize = 1024;
/// How many files one step looks up, so that a poll stays short.
const LOOKUPS_MAX: usize = 64;
/// How much of the start and of the end of a file is compared.
const SAMPLE_BYTES: u64 = 4096;
/// The grace period on a local file system, for copies that arrive one after the other.
const LOCAL_GRACE: Duration = Duration::from_secs(2);
/// The grace period where clients cache metadata: NFS does for up to 60 s by default.
const CACHED_GRACE: Duration = Duration::from_secs(65);
/// The `statfs` types of such file systems: NFS, SMB, CIFS, SMB2, FUSE and 9P.
const CACHING_FILE_SYSTEMS: [u32; 6] = [0x6969, 0x517B, 0xFF53_4D42, 0xFE53_4D42, 0x6573_5546, 0x0102_1997];

/// "Do you have this file?"
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Question {
    /// The hash that decides the owner.
    name: u64,
    /// Relative to the watched folder.
    path: StoredPath,
    fingerprint: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Answer {
    Same,
    Missing,
    Different,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Message {
    questions: Vec<Question>,
    /// By name hash.
    answers: Vec<(u64, Answer)>,
    /// Set if it has changed.
    #[serde(default)]
    activity: Option<Activity>,
}

/// The messages between a worker's readers and the other workers.
#[derive(Debug)]
pub(super) struct Mailbox {
    worker: usize,
    /// How many cores, from the first on, read files. Settled when the readers are opened, before any message.
    cores: AtomicUsize,
    local_cores: Range<usize>,
    workers: usize,
    queues: Mutex<Queues>,
}

#[derive(Debug, Default)]
struct Queues {
    /// By receiving worker.
    outgoing: HashMap<usize, Message>,
    /// By the core that owns the file; each with the worker that asks.
    questions: HashMap<usize, Vec<(usize, Question)>>,
    answers: Vec<(u64, Answer)>,
    /// As last sent.
    activity: Option<Activity>,
}

impl Mailbox {
    pub fn new(run: &JobRun) -> Self {
        Self {
            worker: run.worker(),
            cores: AtomicUsize::new(run.cores.max(1)),
            local_cores: run.local_cores(),
            workers: run.workers(),
            queues: Mutex::default(),
        }
    }

    /// Tells the other workers of a change in this one's activity.
    pub fn announce(&self, activity: Activity) {
        let mut queues = self.queues();
        if queues.activity.replace(activity) != Some(activity) {
            for worker in (0..self.workers).filter(|worker| *worker != self.worker) {
                queues.outgoing.entry(worker).or_default().activity = Some(activity);
            }
        }
    }

    /// The messages to send, each with its receiver.
    pub fn take(&self) -> Vec<(usize, Vec<u8>)> {
        let outgoing = std::mem::take(&mut self.queues().outgoing);
        let encode = |message: &Message| serde_json::to_vec(message).expect("a message has only numbers, strings and lists");
        outgoing.iter().map(|(worker, message)| (*worker, encode(message))).collect()
    }

    pub fn receive(&self, from: usize, message: &[u8], lull: &Lull) -> Result<()> {
        let message: Message = serde_json::from_slice(message)
            .map_err(|error| Diagnostic::new(Code::BadFrame, format!("invalid message about a watched folder: {error}")))?;
        if let Some((is_busy, reached_us)) = message.activity {
            lull.receive(from, is_busy, reached_us);
        }

        let mut queues = self.queues();
        for question in message.questions {
            queues.questions.entry(self.core_of(question.name)).or_default().push((from, question));
        }
        queues.answers.extend(message.answers);
        Ok(())
    }

    fn core_of(&self, name: u64) -> usize {
        (name % self.cores.load(Ordering::Relaxed) as u64) as usize
    }

    fn worker_of(&self, name: u64) -> usize {
        self.core_of(name) / self.local_cores.len().max(1)
    }

    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One reader's part. Each answers for its own files; the first of a worker also asks.
pub(super) struct Verifier {
    mailbox: Arc<Mailbox>,
    core: usize,
    folder: PathBuf,
    grace: Duration,
    /// Files of other workers that have not been asked about.
    backlog: VecDeque<PathBuf>,
    /// Open questions by name hash, with the fingerprint that was sent.
    asked: HashMap<u64, (PathBuf, u64)>,
    /// Negative answers, by the end of their grace period.
    denied: VecDeque<(Instant, u64, Answer)>,
    /// Questions that have not been looked up, each with the worker that asks.
    received: VecDeque<(usize, Question)>,
    /// Questions about files that were missing or different, by the end of their grace period.
    deferred: VecDeque<(Instant, usize, Question)>,
}

impl Verifier {
    pub fn new(mailbox: Arc<Mailbox>, init: CoreInit, folder: &Path) -> Self {
        #[allow(clippy::unnecessary_cast, reason = "the field's type depends on the platform")]
        let is_local = rustix::fs::statfs(folder).is_ok_and(|stats| !CACHING_FILE_SYSTEMS.contains(&(stats.f_type as u32)));
        Self {
            mailbox,
            core: usize::from(init.core.0),
            folder: folder.to_owned(),
            grace: if is_local { LOCAL_GRACE } else { CACHED_GRACE },
            backlog: VecDeque::new(),
            asked: HashMap::new(),
            denied: VecDeque::new(),
            received: VecDeque::new(),
            deferred: VecDeque::new(),
        }
    }

    /// How much later than another worker this one may see a file.
    pub fn grace(&self) -> Duration {
        self.grace
    }

    /// Makes core 0 the owner of all files.
    pub fn expect_first_core(&self) {
        self.mailbox.cores.store(1, Ordering::Relaxed);
    }

    fn asks(&self) -> bool {
        self.core == self.mailbox.local_cores.start
    }

    /// Notes a newly listed file.
    pub fn add(&mut self, path: &Path) {
        if self.asks() && self.mailbox.worker_of(name_of(path)) != self.mailbox.worker {
            self.backlog.push_back(path.to_owned());
        }
    }

    /// Whether scans must wait for the backlog to shrink.
    pub fn is_full(&self) -> bool {
        self.backlog.len() >= FILES_MAX
    }

    /// Does a bounded amount of work. `known`: the files of this reader.
    pub fn step(&mut self, known: &KnownFiles, now: Instant) -> Result<()> {
        self.answer(known, now)?;
        if self.asks() {
            self.judge(now)?;
            self.ask()?;
        }
        Ok(())
    }

    fn ask(&mut self) -> Result<()> {
        for _ in 0..LOOKUPS_MAX.min(QUESTIONS_MAX - self.asked.len()) {
            let Some(path) = self.backlog.pop_front() else { break };
            let name = name_of(&path);
            if self.asked.contains_key(&name) {
                // The name was reused, and the open question is about its previous file.
                self.backlog.push_back(path);
                break;
            }

            let Some(fingerprint) = fingerprint(&path)? else { continue };
            let question = Question { name, path: StoredPath::of(path.strip_prefix(&self.folder).unwrap_or(&path)), fingerprint };
            self.mailbox.queues().outgoing.entry(self.mailbox.worker_of(name)).or_default().questions.push(question);
            self.asked.insert(name, (path, fingerprint));
        }

        Ok(())
    }

    fn answer(&mut self, known: &KnownFiles, now: Instant) -> Result<()> {
        self.received.extend(self.mailbox.queues().questions.remove(&self.core).unwrap_or_default());
        for _ in 0..LOOKUPS_MAX {
            let due = self.deferred.pop_front_if(|(due, ..)| *due <= now).map(|(_, from, question)| (from, question));
            let is_final = due.is_some();
            let Some((from, question)) = due.or_else(|| self.received.pop_front()) else { break };
            let relative = question.path.path();

            // The table's path may name a single file.
            let path = if relative.as_os_str().is_empty() { self.folder.clone() } else { self.folder.join(relative) };
            let answer = match fingerprint(&path)? {
                Some(fingerprint) if fingerprint == question.fingerprint => Answer::Same,
                Some(_) => Answer::Different,
                // It was removed after it had been found.
                None if known.has_taken(question.name) => Answer::Same,
                None => Answer::Missing,
            };

            if answer == Answer::Same || is_final {
                self.mailbox.queues().outgoing.entry(from).or_default().answers.push((question.name, answer));
            } else {
                self.deferred.push_back((now + self.grace, from, question));
            }
        }

        Ok(())
    }

    fn judge(&mut self, now: Instant) -> Result<()> {
        let answers = std::mem::take(&mut self.mailbox.queues().answers);
        for (name, answer) in answers {
            match answer {
                Answer::Same => drop(self.asked.remove(&name)),
                Answer::Missing | Answer::Different => self.denied.push_back((now + self.grace, name, answer)),
            }
        }

        for _ in 0..LOOKUPS_MAX {
            let Some((_, name, answer)) = self.denied.pop_front_if(|(due, ..)| *due <= now) else { break };
            let Some((path, sent)) = self.asked.remove(&name) else { continue };
            match fingerprint(&path)? {
                Some(fingerprint) if fingerprint == sent => return Err(self.not_shared(&path, answer)),
                // It has changed since the question, so the answer proves nothing.
                Some(_) => self.backlog.push_back(path),
                None => {}
            }
        }

        Ok(())
    }

    fn not_shared(&self, path: &Path, answer: Answer) -> Diagnostic {
        let worker = self.mailbox.worker;
        let owner = self.mailbox.worker_of(name_of(path));
        let cause = if answer == Answer::Missing { "does not see it" } else { "has a different file of that name" };
        let message = format!(
            "watched folder '{}' is not shared by all workers: worker {worker} has file '{}', but worker {owner}, which must \
             read it, {cause}",
            self.folder.display(),
            path.display()
        );

        Diagnostic::new(Code::InputDiffers, message).hint(
            "mount one volume (NFS, or a ReadWriteMany claim) with all the files at this path on every worker; the job then \
             resumes from its checkpoint",
        )
    }
}

/// A hash of a file's length, start and end; `None` if there is no such file.
fn fingerprint(path: &Path) -> Result<Option<u64>> {
    let read = || -> io::Result<u64> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        let mut sample = Vec::new();
        for start in [0, length.saturating_sub(SAMPLE_BYTES)] {
            (&file).seek(SeekFrom::Start(start))?;
            (&file).take(SAMPLE_BYTES).read_to_end(&mut sample)?;
        }
        let mut hash = XxHash3_64::with_seed(length);
        hash.write(&sample);
        Ok(hash.finish())
    };

    use io::ErrorKind::{IsADirectory, NotADirectory, NotFound, StaleNetworkFileHandle};

    match read() {
        Ok(hash) => Ok(Some(hash)),
        Err(error) if matches!(error.kind(), NotFound | StaleNetworkFileHandle | NotADirectory | IsADirectory) => Ok(None),
        Err(error) => Err(unreadable(path, &error)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;

    use super::*;
    use crate::builtin::filesystem::listing::stat_file;
    use crate::ids::CoreId;

    /// Two workers with a folder each, and a clock that the test advances.
    struct Pair {
        _folders: [tempfile::TempDir; 2],
        workers: [(Verifier, KnownFiles); 2],
        /// A file that worker 1 owns, as each worker would see it.
        paths: [PathBuf; 2],
        now: Instant,
    }

    impl Pair {
        /// Worker 0 has listed the file.
        fn new() -> Self {
            let folders = [0, 1].map(|_| tempfile::tempdir().unwrap());
            let workers = [0, 1].map(|worker| {
                let mut run = JobRun::default().on_worker(worker, 2, 0);
                run.cores = 2;
                let init = CoreInit { core: CoreId(worker as u16), cores: 2 };
                (Verifier::new(Arc::new(Mailbox::new(&run)), init, folders[worker].path()), KnownFiles::new(init))
            });

            let name = (0..).map(|n| format!("{n}.csv")).find(|name| name_of(&folders[0].path().join(name)) % 2 == 1).unwrap();
            let paths = [0, 1].map(|worker| folders[worker].path().join(&name));
            let mut pair = Self { _folders: folders, workers, paths, now: Instant::now() };
            fs::write(&pair.paths[0], "1\n").unwrap();
            pair.workers[0].0.add(&pair.paths[0]);
            pair
        }

        /// One step of a worker, a grace period after the last.
        fn step(&mut self, worker: usize) -> Result<()> {
            self.now += CACHED_GRACE;
            let (verifier, known) = &mut self.workers[worker];
            verifier.step(known, self.now)?;
            for (to, message) in verifier.mailbox.take() {
                self.workers[to].0.mailbox.receive(worker, &message, &Lull::new())?;
            }
            Ok(())
        }

        /// Runs until all questions are settled.
        fn settle(mut self) -> Result<()> {
            for step in 0..20 {
                self.step(step % 2)?;
            }
            assert!(self.workers[0].0.asked.is_empty() && self.workers[0].0.backlog.is_empty());
            Ok(())
        }
    }

    #[test]
    fn a_file_that_its_owner_lacks_or_has_with_other_content_is_an_error() {
        let error = Pair::new().settle().unwrap_err();
        assert!(
            error.code == Code::InputDiffers && error.message.contains("worker 1, which must read it, does not see"),
            "{error}"
        );
        let pair = Pair::new();
        fs::write(&pair.paths[1], "2\n").unwrap();
        assert!(pair.settle().unwrap_err().message.contains("a different file of that name"));
    }

    #[test]
    fn a_slow_owner_and_a_file_that_appears_late_are_no_error() {
        let mut pair = Pair::new();
        for _ in 0..100 {
            pair.step(0).unwrap();
        }
        pair.step(1).unwrap();
        fs::write(&pair.paths[1], "1\n").unwrap();
        pair.settle().unwrap();
    }

    #[test]
    fn a_file_that_grows_or_is_removed_meanwhile_is_no_error() {
        let mut pair = Pair::new();
        pair.step(0).unwrap();
        for path in &pair.paths {
            fs::write(path, "1\n2\n").unwrap();
        }
        pair.settle().unwrap();

        let mut pair = Pair::new();
        pair.step(0).unwrap();
        fs::remove_file(&pair.paths[0]).unwrap();
        pair.settle().unwrap();

        // The owner has read its copy and removed it.
        let mut pair = Pair::new();
        assert!(pair.workers[1].1.see(&stat_file(&pair.paths[0]).unwrap().unwrap(), false));
        pair.settle().unwrap();
    }
}

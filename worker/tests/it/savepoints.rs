//! `tiderace savepoint`, and `run --restore-from`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// How long anything may take on a busy machine.
const TIME_MAX: Duration = Duration::from_secs(180);
const IDS_PER_FILE: u64 = 100;
const KEYS: u64 = 10;
/// Jobs don't inherit these, so that none uses the machine's own logins.
const CLOUD_VARIABLES: [&str; 6] = ["AWS_", "AZURE_", "IDENTITY_", "GOOGLE_", "GCE_", "STORAGE_EMULATOR_"];

#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIME_MAX, "timeout waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// All files below a folder, hidden ones too.
pub fn files_in(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<_> = paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect();
    files.sort();
    files
}

/// A folder with jobs that copy the IDs of a watched folder, and count them by key. They never end by themselves.
pub struct Site {
    folder: TempDir,
    pub environment: Vec<(&'static str, String)>,
    files: u64,
}

/// A process that is killed when this is dropped.
pub struct Running {
    child: Child,
    log: PathBuf,
    /// Where a job can be found, once it has started.
    socket: Option<PathBuf>,
}

impl Running {
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub fn has_exited(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    pub fn notes(&self) -> String {
        // Long messages are wrapped.
        fs::read_to_string(&self.log).unwrap().split_whitespace().filter(|word| *word != "│").collect::<Vec<_>>().join(" ")
    }

    /// Whether it has succeeded, and what it wrote.
    pub fn wait(mut self) -> (bool, String) {
        until("the process to exit", || self.has_exited());
        (self.child.wait().unwrap().success(), self.notes())
    }

    #[track_caller]
    pub fn succeeds(self) -> String {
        let (is_success, notes) = self.wait();
        assert!(is_success, "{notes}");
        notes
    }

    #[track_caller]
    pub fn fails_with(self, wanted: &[&str]) -> String {
        let (is_success, notes) = self.wait();
        assert!(!is_success && wanted.iter().all(|text| notes.contains(text)), "expected {wanted:?}: {notes}");
        notes
    }

    #[track_caller]
    pub fn stop(self) -> String {
        self.signal(Signal::TERM);
        self.succeeds()
    }

    /// Also waits until a job can be found by its name. Fails at once if the process ends first.
    #[track_caller]
    pub fn until(&mut self, what: &str, mut holds: impl FnMut() -> bool) {
        until(what, || {
            assert!(!self.has_exited(), "exited before {what}: {}", self.notes());
            self.socket.as_ref().is_none_or(|socket| socket.exists()) && holds()
        });
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Site {
    pub fn new() -> Self {
        let site = Self { folder: tempfile::tempdir().unwrap(), environment: Vec::new(), files: 0 };
        fs::create_dir(site.path("in")).unwrap();
        site.write_job("job", "out", "count(*)");
        site
    }

    /// For a job that has been fed this many files already.
    pub fn after_files(files: u64) -> Self {
        Self { files, ..Self::new() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes `<name>.sql`: the table `ids`, and then `statements`.
    pub fn write_sql(&self, name: &str, statements: &str) {
        let sql = format!(
            "SET 'engine.tick' = '20 ms'; SET 'checkpoint.interval' = '100 ms';
             CREATE TABLE ids (id BIGINT) WITH (connector = 'filesystem', path = 'in', format = 'csv', 'source.monitor-interval' = '20 ms');
             {statements}"
        );
        fs::write(self.path(&format!("{name}.sql")), sql).unwrap();
    }

    pub fn write_job(&self, name: &str, output: &str, aggregate: &str) {
        self.write_sql(
            name,
            &format!(
                "CREATE TABLE copies (id BIGINT) WITH (connector = 'filesystem', path = '{output}/copies', format = 'csv');
                 CREATE TABLE counts (k BIGINT, n BIGINT) WITH (connector = 'filesystem', path = '{output}/counts', format = 'changelog-json');
                 INSERT INTO copies SELECT id FROM ids;
                 INSERT INTO counts SELECT id % {KEYS}, {aggregate} FROM ids GROUP BY id % {KEYS};"
            ),
        );
    }

    pub fn start(&self, arguments: &str) -> Running {
        self.start_on("machine", arguments)
    }

    /// Each machine has its own cache folder, and sees only its own running jobs.
    pub fn start_on(&self, machine: &str, arguments: &str) -> Running {
        let (log, path) = tempfile::NamedTempFile::new_in(self.folder.path()).unwrap().keep().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| CLOUD_VARIABLES.iter().any(|start| name.to_string_lossy().starts_with(start)))
        {
            command.env_remove(name);
        }
        command.args(arguments.split(' ')).current_dir(self.folder.path()).envs(self.environment.iter().cloned());
        command.env("XDG_RUNTIME_DIR", self.path(&format!("{machine}-run"))).env("XDG_CACHE_HOME", self.path(machine));

        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let socket = format!("{machine}-run/tiderace-{}/{}.sock", rustix::process::geteuid().as_raw(), child.id());
        Running { child, log: path, socket: arguments.starts_with("run ").then(|| self.path(&socket)) }
    }

    /// Adds a file with the next IDs; returns how many there are now.
    pub fn feed(&mut self) -> u64 {
        let ids = self.files * IDS_PER_FILE..(self.files + 1) * IDS_PER_FILE;
        fs::write(self.path("in/.next"), ids.map(|id| format!("{id}\n")).collect::<String>()).unwrap();
        fs::rename(self.path("in/.next"), self.path(&format!("in/{}.csv", self.files))).unwrap();
        self.files += 1;
        self.files * IDS_PER_FILE
    }

    /// Adds a file, and waits until its output is published.
    #[track_caller]
    pub fn advance(&mut self, job: &mut Running, output: &str) {
        let ids = self.feed();
        job.until("the output of a new file", || {
            self.copies(output).contains(&(ids - 1)) && self.counts(output).values().sum::<u64>() >= ids
        });
    }

    fn lines(&self, folder: &str) -> Vec<String> {
        let files = files_in(&self.path(folder));
        let published = files.iter().filter(|file| !file.file_name().unwrap().to_string_lossy().starts_with('.'));
        published.map(|file| fs::read_to_string(file).unwrap()).collect::<String>().lines().map(str::to_owned).collect()
    }

    /// Sorted.
    pub fn copies(&self, output: &str) -> Vec<u64> {
        let mut ids: Vec<u64> = self.lines(&format!("{output}/copies")).iter().map(|line| line.parse().unwrap()).collect();
        ids.sort_unstable();
        ids
    }

    /// The highest count of each key.
    fn counts(&self, output: &str) -> BTreeMap<u64, u64> {
        let mut counts = BTreeMap::new();
        for line in self.lines(&format!("{output}/counts")) {
            let row = &serde_json::from_str::<serde_json::Value>(&line).unwrap()["data"];
            let count = counts.entry(row["k"].as_u64().unwrap()).or_insert(0);
            *count = row["n"].as_u64().unwrap().max(*count);
        }
        counts
    }

    /// The counts cover all input once, and these input files were copied.
    #[track_caller]
    pub fn assert_output(&self, output: &str, files: impl IntoIterator<Item = u64>) {
        let mut ids: Vec<u64> = files.into_iter().flat_map(|file| file * IDS_PER_FILE..(file + 1) * IDS_PER_FILE).collect();
        ids.sort_unstable();
        assert_eq!(self.copies(output), ids);
        assert_eq!(self.counts(output), (0..KEYS).map(|key| (key, self.files * IDS_PER_FILE / KEYS)).collect());
    }

    /// Runs the job over one more file, and stops it with a savepoint.
    #[track_caller]
    pub fn stop_with_savepoint(&mut self, flags: &str, destination: &str) {
        let mut job = self.start(&format!("run job.sql {flags}"));
        self.advance(&mut job, "out");
        let notes = self.start(&format!("savepoint job {destination} --stop")).succeeds();
        assert!(notes.contains("waiting for job (process") && notes.contains("saved checkpoint"), "{notes}");
        job.succeeds();
    }

    /// Runs a job over one more file, and stops it.
    #[track_caller]
    pub fn run_once_more(&mut self, arguments: &str, output: &str) -> String {
        let mut job = self.start(&format!("run {arguments}"));
        self.advance(&mut job, output);
        job.stop()
    }

    fn snapshot(&self, folder: &str) -> Vec<(PathBuf, Vec<u8>)> {
        files_in(&self.path(folder)).into_iter().map(|file| (file.clone(), fs::read(file).unwrap())).collect()
    }
}

#[test]
fn a_stopped_job_continues_from_its_savepoint_on_other_cores_with_edited_sql() {
    let mut site = Site::new();
    site.stop_with_savepoint("--cores 1 --checkpoint-dir old", "saved/first");
    fs::remove_dir_all(site.path("old")).unwrap();
    fs::rename(site.path("saved/first"), site.path("moved")).unwrap();

    let before = site.snapshot("moved");
    site.write_job("edited", "out", "COUNT(*) AS total");
    site.run_once_more("edited.sql --cores 2 --checkpoint-dir new --restore-from moved", "out");
    site.assert_output("out", 0..2);
    assert_eq!(site.snapshot("moved"), before);

    fs::remove_dir_all(site.path("moved")).unwrap();
    site.run_once_more("edited.sql --cores 2 --checkpoint-dir new", "out");
    site.assert_output("out", 0..3);
}

#[test]
fn a_savepoint_of_workers_continues_in_one_process_and_back() {
    let mut site = Site::new();
    site.stop_with_savepoint("--workers 2 --cores 1 --checkpoint-dir first", "of-workers");
    site.stop_with_savepoint("--cores 1 --checkpoint-dir second --restore-from of-workers", "of-one");
    site.run_once_more("job.sql --workers 2 --cores 1 --checkpoint-dir third --restore-from of-one", "out");
    site.assert_output("out", 0..3);
}

#[test]
fn a_restore_that_would_repeat_output_needs_consent() {
    let mut site = Site::new();
    let restore = "job.sql --cores 1 --checkpoint-dir state --restore-from saved";
    site.stop_with_savepoint("--cores 1 --checkpoint-dir state", "saved");
    site.run_once_more(restore, "out");
    site.assert_output("out", 0..2);

    let before = site.snapshot("state");
    site.start(&format!("run {restore}")).fails_with(&["TR-4012", "--rewind"]);
    site.start(&format!("run {restore} --fork")).fails_with(&["TR-4002", "empty checkpoint directory"]);
    assert_eq!(site.snapshot("state"), before);

    // An empty directory can't tell, but the sink's files do.
    site.start("run job.sql --cores 1 --checkpoint-dir empty --restore-from saved")
        .fails_with(&["TR-4012", "has rows of checkpoint"]);
    site.run_once_more(&format!("{restore} --rewind"), "out");
    site.assert_output("out", [0, 1, 1, 2]);
    site.start(&format!("run {restore}")).fails_with(&["TR-4012", "rewound"]);
}

#[test]
fn a_fork_runs_beside_the_job_that_it_was_saved_from() {
    let mut site = Site::new();
    let mut job = site.start("run job.sql --cores 1 --checkpoint-dir state");
    site.advance(&mut job, "out");

    let notes = site.start("savepoint job saved --stop --dry-run").succeeds();
    assert!(notes.contains("would stop job") && notes.contains("would save") && !site.path("saved").exists(), "{notes}");

    site.start("savepoint ./state saved").succeeds();
    site.start("savepoint job saved --stop").fails_with(&["TR-4011", "already exists"]);
    site.start("savepoint job state/saved --stop").fails_with(&["TR-4011", "inside"]);
    site.start("savepoint other elsewhere").fails_with(&["TR-4011", "running jobs: job"]);
    site.advance(&mut job, "out");

    let saved = files_in(&site.path("saved"));
    let manifest = saved.iter().filter_map(|file| file.file_name()?.to_str()).find(|name| name.starts_with('v')).unwrap();
    job.until("the job has removed the saved checkpoint", || !site.path("state").join(manifest).exists());
    site.write_job("fork", "forked", "count(*)");

    let mut fork = site.start("run fork.sql --cores 2 --checkpoint-dir fork --restore-from saved --fork");
    site.advance(&mut fork, "forked");
    job.until("the job has caught up", || site.copies("out").len() == 300);
    fork.stop();
    job.stop();
    site.assert_output("out", 0..3);
    site.assert_output("forked", 1..3);
}

#[test]
fn a_savepoint_of_a_running_job_is_newer_than_the_command() {
    let mut site = Site::new();
    let mut job = site.start("run job.sql --cores 1 --checkpoint-dir state");
    site.advance(&mut job, "out");
    job.signal(Signal::STOP);

    let mut savepoint = site.start("savepoint ./state saved");
    let log = savepoint.log.clone();
    savepoint.until("it says that it waits", || fs::read_to_string(&log).unwrap().contains("next checkpoint"));

    let manifests = |folder| {
        let names = files_in(&site.path(folder)).into_iter().map(|file| file.file_name().unwrap().to_str().unwrap().to_owned());
        names.filter_map(|name| name.strip_prefix('v')?.strip_suffix(".json")?.parse::<u64>().ok()).max().unwrap()
    };
    let before = manifests("state");
    job.signal(Signal::CONT);
    savepoint.succeeds();
    assert!(manifests("saved") > before);
}

#[test]
fn stopping_with_a_savepoint_fires_no_window() {
    let mut site = Site::new();
    site.write_sql(
        "job",
        "CREATE TABLE events (id BIGINT, at AS TO_TIMESTAMP_LTZ(id, 0), WATERMARK FOR at AS at)
           WITH (connector = 'filesystem', path = 'in', format = 'csv', 'source.monitor-interval' = '20 ms');
         CREATE TABLE sizes (n BIGINT) WITH (connector = 'filesystem', path = 'out/copies', format = 'csv');
         INSERT INTO sizes SELECT count(*) FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(at), INTERVAL '1' MINUTE))
           GROUP BY window_start, window_end;",
    );

    let mut job = site.start("run job.sql --cores 1 --checkpoint-dir old");
    site.feed();
    job.until("the first window", || !site.copies("out").is_empty());
    site.start("savepoint job saved --stop").succeeds();
    job.succeeds();
    assert_eq!(site.copies("out"), [60]);

    let mut job = site.start("run job.sql --cores 1 --checkpoint-dir new --restore-from saved");
    site.feed();
    job.until("two more windows", || site.copies("out").len() >= 3);
    assert_eq!(site.copies("out"), [60; 3]);
}

#[test]
fn each_damaged_or_missing_file_is_named_and_no_job_writes_to_a_savepoint() {
    let mut site = Site::new();
    site.run_once_more("job.sql --cores 1 --checkpoint-dir state", "out");
    site.start("savepoint state saved").succeeds();

    // Its files are linked to these.
    fs::remove_dir_all(site.path("state")).unwrap();
    let files = site.snapshot("saved");
    assert!(files.len() >= 7, "{files:?}");

    for (file, content) in &files {
        let name = file.strip_prefix(site.path("")).unwrap().to_str().unwrap();
        let refused = |wanted: &str| {
            site.start("--log json run job.sql --cores 1 --checkpoint-dir new --restore-from saved").fails_with(&[wanted]);
            assert_eq!(files_in(&site.path("new")), [""; 0].map(PathBuf::from));
        };
        let mut flipped = content.clone();
        flipped[content.len() / 2] ^= 1;

        fs::write(file, flipped).unwrap();
        refused(name);
        File::options().write(true).open(file).unwrap().set_len(content.len() as u64 - 1).unwrap();
        refused(name);
        fs::remove_file(file).unwrap();
        refused(if name == "saved/savepoint.json" { "saved has no savepoint.json" } else { name });
        fs::write(file, content).unwrap();
    }

    site.start("run job.sql --cores 1 --checkpoint-dir saved").fails_with(&["is a savepoint", "--restore-from"]);
    assert_eq!(site.snapshot("saved"), files);
}

#[test]
fn a_checkpoint_whose_output_is_unpublished_is_not_saved() {
    let mut site = Site::new();
    site.start("savepoint ./state saved").fails_with(&["TR-4011", "has no checkpoint"]);
    site.run_once_more("job.sql --cores 1 --checkpoint-dir state", "out");
    let files = files_in(&site.path("state"));
    fs::remove_file(files.iter().rfind(|file| file.to_string_lossy().ends_with("-shown.json")).unwrap()).unwrap();
    site.start("savepoint state saved").fails_with(&["TR-4011", "not published"]);
    assert!(!site.path("saved").exists());
}

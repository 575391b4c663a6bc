//! `tiderace top` beside a running job.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

fn program(folder: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
    command.env("XDG_RUNTIME_DIR", folder).current_dir(folder).args(["--log", "json"]);
    command
}

fn top(folder: &Path, arguments: &[&str]) -> String {
    let output = program(folder).arg("top").args(arguments).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn until_top_says(folder: &Path, arguments: &[&str], wanted: &str) -> String {
    let deadline = Instant::now() + Duration::from_secs(90);
    loop {
        let text = top(folder, arguments);
        if text.contains(wanted) {
            return text;
        }
        assert!(Instant::now() < deadline, "{wanted}: {text}");
    }
}

struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn a_job_is_shown_with_what_holds_it_up_until_it_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let sql = "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100000000');
        CREATE TABLE shown (n BIGINT) WITH ('connector' = 'print');
        INSERT INTO shown SELECT n FROM numbers;";
    std::fs::write(folder.join("flood.sql"), sql).unwrap();

    // Nobody reads the pipe.
    let job = program(folder).args(["run", "flood.sql", "--cores", "1"]).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let job = Killed(job.unwrap());
    let page = until_top_says(folder, &[&job.0.id().to_string()], "limited by the sink `shown`");
    assert!(page.contains("core 0") && page.contains("numbers"), "{page}");

    until_top_says(folder, &["other"], "running jobs: flood");
    drop(job);
    assert!(top(folder, &[]).contains("you have no running job"));

    let sockets = folder.join(format!("tiderace-{}", rustix::process::geteuid().as_raw()));
    assert_eq!(std::fs::read_dir(&sockets).unwrap().count(), 0);
    std::fs::set_permissions(&sockets, std::fs::Permissions::from_mode(0o777)).unwrap();
    assert!(top(folder, &[]).contains("other users have access"));
}

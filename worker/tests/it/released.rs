//! What jobs of a release have stored (`compat/3/checkpoints`) opens today.

use std::path::Path;
use std::process::Command;

use crate::object_stores::start_s3;
use crate::savepoints::Site;

pub(crate) fn unpack(name: &str, folder: &Path) {
    let archive = crate::root().join(format!("compat/3/checkpoints/{name}.tar.gz"));
    assert!(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(folder).status().unwrap().success());
}

/// The job had three input files.
fn site_of(name: &str) -> Site {
    let site = Site::after_files(3);
    unpack(name, &site.path(""));
    site
}

#[track_caller]
fn goes_on(mut site: Site, flags: &str) {
    let mut job = site.start(&format!("run job.sql {flags}"));
    site.advance(&mut job, "out");
    job.stop();
    site.assert_output("out", 0..4);
}

#[test]
fn killed_workers_resume_in_their_shape_and_in_another() {
    for shape in ["--workers 3 --cores 1", "--cores 2"] {
        goes_on(site_of("workers"), &format!("{shape} --checkpoint-dir checkpoints"));
    }
}

#[test]
fn a_savepoint_is_restored() {
    goes_on(site_of("savepoint"), "--cores 1 --checkpoint-dir new --restore-from savepoint");
}

#[test]
fn a_job_resumes_from_its_bucket() {
    let Some((s3, environment)) = start_s3() else { return };
    let mut site = site_of("bucket");
    s3.run(&format!(r#"cp -a '{}' "$TIDERACE_E2E_HOME""#, site.path("s3").display()));
    site.environment = environment;
    goes_on(site, "--workers 2 --cores 1 --checkpoint-dir s3://tiderace/job");
}

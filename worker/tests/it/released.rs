//! What jobs of a release have stored (`compat/N/checkpoints`) opens today.

use std::path::Path;
use std::process::Command;

use crate::object_stores::start_s3;
use crate::savepoints::Site;

/// The formats for which checkpoints of workers, a savepoint, a bucket and a webhook log are recorded.
pub(crate) const FORMATS: [u32; 2] = [3, 4];

pub(crate) fn unpack(format: u32, name: &str, folder: &Path) {
    let archive = crate::root().join(format!("compat/{format}/checkpoints/{name}.tar.gz"));
    assert!(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(folder).status().unwrap().success());
}

/// The job had three input files.
fn site_of(format: u32, name: &str) -> Site {
    let site = Site::after_files(3);
    unpack(format, name, &site.path(""));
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
    for format in FORMATS {
        for shape in ["--workers 3 --cores 1", "--cores 2"] {
            goes_on(site_of(format, "workers"), &format!("{shape} --checkpoint-dir checkpoints"));
        }
    }
}

#[test]
fn a_worker_without_its_volume_resumes_from_a_copy() {
    let site = site_of(4, "copies");
    std::fs::remove_dir_all(site.path("checkpoints/worker-1")).unwrap();
    goes_on(site, "--workers 3 --copies 2 --cores 1 --checkpoint-dir checkpoints");
}

#[test]
fn a_savepoint_is_restored() {
    for format in FORMATS {
        goes_on(site_of(format, "savepoint"), "--cores 1 --checkpoint-dir new --restore-from savepoint");
    }
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_job_resumes_from_its_bucket() {
    for format in FORMATS {
        let Some((s3, environment)) = start_s3() else { return };
        let mut site = site_of(format, "bucket");
        s3.run(&format!(r#"cp -a '{}' "$TIDERACE_E2E_HOME""#, site.path("s3").display()));
        site.environment = environment;
        goes_on(site, "--workers 2 --cores 1 --checkpoint-dir s3://tiderace/job");
    }
}

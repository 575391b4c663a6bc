//! Finds a job's newest snapshot in a folder that other jobs may use too.

use std::collections::BTreeSet;
use std::path::Path;

use tiderace_base::error::{Code, Diagnostic};
use tiderace_runtime::runtime::savepoint::{ListedSavepoint, list_savepoints};

/// How many jobs a message names.
const JOBS_SHOWN_MAX: usize = 10;

/// The URI of the newest snapshot of `job`, which is NAME or NAMESPACE/NAME.
pub(super) fn find(folder: &str, job: &str) -> Result<String, Diagnostic> {
    choose(&list_savepoints(Path::new(folder), &|text| tracing::warn!("{text}"))?, folder, job)
}

fn choose(newest_first: &[ListedSavepoint], folder: &str, job: &str) -> Result<String, Diagnostic> {
    let own: Vec<&ListedSavepoint> = newest_first.iter().filter(|snapshot| is_of(snapshot, job)).collect();
    let jobs = owners(own.iter().copied());
    let all_jobs = owners(newest_first.iter());
    let unreadable = newest_first.iter().find_map(|snapshot| snapshot.error.as_deref());
    let message = match own.first() {
        _ if let Some(error) = unreadable => format!("a snapshot in {folder} may be the newest, but is unreadable: {error}"),
        Some(newest) if jobs.len() <= 1 => return Ok(newest.uri.clone()),
        Some(_) => format!("{folder} has snapshots of several jobs named {job}: {}", jobs.join(", ")),
        None if all_jobs.is_empty() => format!("{folder} has no complete snapshot of the job {job}"),
        None => format!("{folder} has no complete snapshot of the job {job}, only of {}", all_jobs.join(", ")),
    };

    Err(Diagnostic::new(Code::SavepointFailed, message).hint(format!(
        "set spec.restoreFrom.job to NAMESPACE/NAME, or name one snapshot in spec.restoreFrom.uri; `tiderace inspect savepoints \
         {folder}` lists them"
    )))
}

fn owners<'a>(snapshots: impl Iterator<Item = &'a ListedSavepoint>) -> Vec<&'a str> {
    let all: BTreeSet<&str> = snapshots.filter_map(|snapshot| snapshot.owner.as_deref()).collect();
    all.into_iter().take(JOBS_SHOWN_MAX).collect()
}

fn last_part(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn is_of(snapshot: &ListedSavepoint, job: &str) -> bool {
    if let Some(owner) = &snapshot.owner {
        return owner == job || last_part(owner) == job;
    }

    // Version 0.2 recorded no owner, but its automatic snapshots are named after their job.
    let rest = last_part(&snapshot.uri).strip_prefix(last_part(job)).unwrap_or_default();
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    match rest.split('-').collect::<Vec<_>>()[..] {
        ["", "upgrade" | "final", _, _] => true,
        ["", date, time, _] => is_number(date) && is_number(time),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_snapshot_of_another_job_is_never_chosen() {
        let newest_first = [
            ("manual-1a2b3c4d", None),
            ("orders-eu-20261121-0300-1a2b3c4d", None),
            ("a", Some("staging/orders")),
            ("b", Some("shop/clicks")),
            ("c", Some("shop/orders")),
            ("d", Some("shop/orders")),
            ("totals-final-4f2a9c-1a2b3c4d", None),
            ("totals-20261120-0300-1a2b3c4d", None),
        ]
        .map(|(name, owner)| {
            let mut snapshot = ListedSavepoint::default();
            snapshot.uri = format!("s3://b/{name}");
            snapshot.owner = owner.map(str::to_owned);
            snapshot
        });

        let chosen = |job: &str| choose(&newest_first, "s3://b", job);
        for (job, name) in [("shop/orders", "c"), ("clicks", "b"), ("orders-eu", "orders-eu-2026"), ("totals", "totals-final")] {
            assert!(chosen(job).unwrap().starts_with(&format!("s3://b/{name}")), "{job}");
        }
        assert!(chosen("orders").unwrap_err().message.ends_with("several jobs named orders: shop/orders, staging/orders"));
        assert!(chosen("manual").unwrap_err().message.ends_with("only of shop/clicks, shop/orders, staging/orders"));

        let mut with_damaged = newest_first.clone();
        with_damaged[0].error = Some("bad index".to_owned());
        assert!(choose(&with_damaged, "s3://b", "clicks").unwrap_err().message.ends_with("is unreadable: bad index"));
    }
}

//! Each stateful operator resumes from the checkpoints of a release (`compat/N/operators`), and ends with that release's answer.

use std::fs;
use std::ops::Bound;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_engine::{Pipeline, key};
use tiderace_storage::{Checkpoints, Shard, ShardOptions, open_device};

/// The jobs mostly wait for their sources' rates.
const THREADS: usize = 8;

/// `rescale` maps the job's number of cores to the one that it resumes on.
fn go_on(job: &Path, rescale: fn(usize) -> usize) -> anyhow::Result<()> {
    let read = |name: &str| fs::read_to_string(job.join(name));
    let old_cores = read("cores")?.parse()?;
    let cores = rescale(old_cores);

    // Windows and timers are gone at the end.
    let mut released = 0;
    for core in 0..old_cores {
        released = released.max(lies_in_own_vnodes(&job.join("checkpoints"), core, old_cores, 0)?);
    }

    let builder = Pipeline::builder(&read("job.sql")?).cores(cores);
    let pipeline = builder.checkpoints(job.join("checkpoints")).start()?;
    let report = pipeline.wait()?;
    let (source, all) = if read("job.sql")?.contains("'nexmark'") { ("datagen", 2000) } else { ("events", 600) };
    let rows = report.progress.nodes.iter().find(|node| node.name == source).unwrap().rows_in;
    anyhow::ensure!((1..all).contains(&rows), "it read {rows} of {all} rows");

    let answer = super::lines(&pipeline.query(&read("question.sql")?)?).concat();
    let wanted = read("answer")?;

    // On several cores rows arrive in any order, so only their number is known.
    let is_by_arrival = cores > old_cores && read("job.sql")?.contains("ORDER BY PROCTIME()");
    let is_right = if is_by_arrival { answer.split(' ').next() == wanted.split(' ').next() } else { answer == wanted };
    anyhow::ensure!(is_right, "rows and their digest are {answer}, and were {wanted}");

    drop(pipeline);
    (0..cores).try_for_each(|core| lies_in_own_vnodes(&job.join("checkpoints"), core, cores, released).map(drop))
}

/// Each record that a core has stored, in any checkpoint after version `after`, is in a declared table and in a vnode of that
/// core. Returns the newest version that is complete.
fn lies_in_own_vnodes(folder: &Path, core: usize, cores: usize, after: u64) -> anyhow::Result<u64> {
    let mut stored = Checkpoints::open(open_device(&folder.join(format!("core-{core}")), false).unwrap().0, 9).unwrap();
    // A rescale moves as few vnodes as it can. Released checkpoints record no owners: they have even ranges.
    let owners = StoredCheckpoint::open(folder)?.map(|newest| newest.checkpoint().owners.clone()).unwrap_or_default();

    let versions = stored.versions().to_vec();
    let mut seen = 0;
    let mut complete = 0;
    for version in versions.into_iter().filter(|version| *version > after) {
        let Ok(note) = fs::read_to_string(folder.join(format!("v{version:020}-core-{core}.json"))) else { continue };
        let note: Value = serde_json::from_str(note.split_once('\n').unwrap().1)?;
        let checkpoint = stored.load(version).unwrap();
        let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 30 });
        stored.restore(&checkpoint, &mut shard, 0..checkpoint.vnode_count(), |_, _| true).unwrap();
        seen += 1;
        if folder.join(format!("v{version:020}.json")).exists() {
            complete = complete.max(version);
        }

        for id in shard.table_bytes().map(|(id, _)| id).collect::<Vec<_>>() {
            let mut declared =
                note["nodes"].as_array().unwrap().iter().filter_map(|node| node["catalog"]["tables"].as_array()).flatten();
            let table = declared
                .find(|table| (table["ids"]["start"].as_u64()..table["ids"]["end"].as_u64()).contains(&Some(id.0)))
                .unwrap();
            if table["kind"] == "local" {
                continue;
            }

            let point = shard.point(id, 0);
            let mut records = Vec::new();
            point.scan(0, 100_000, &mut records);

            let mut vnodes: Vec<u64> = records.iter().map(|record| point.hash(*record) >> 48).collect();
            let at = if table["kind"] == "timers" { 8 } else { 0 };
            let ordered = shard.ordered(id).range(Bound::Unbounded, Bound::Unbounded);
            vnodes.extend(ordered.map(|(key, _)| u64::from(u16::from_be_bytes([key[at], key[at + 1]]))));

            let even_owner = |prefix: u64| key::owner(key::vnode(prefix << 48, 256), 256, cores).0;
            let is_own =
                |prefix: &u64| usize::from(owners.get(*prefix as usize >> 8).copied().unwrap_or(even_owner(*prefix))) == core;

            // An operator without a key runs on core 0, wherever its records' hash points.
            let is_own = |vnode: &u64| is_own(vnode) || core == 0 && *vnode == key::hash(&[]) >> 48;
            anyhow::ensure!(vnodes.iter().all(is_own), "core {core} has foreign records in {table}");
        }
    }

    anyhow::ensure!(seen > 0, "core {core} has no checkpoint");
    Ok(complete)
}

#[test]
fn operators_go_on_from_checkpoints_of_format_2() {
    all_go_on(2, |cores| cores);
}

#[test]
fn operators_go_on_from_checkpoints_of_format_3() {
    all_go_on(3, |cores| cores);
}

#[test]
fn operators_go_on_from_checkpoints_of_format_4() {
    all_go_on(4, |cores| cores);
}

/// From six cores on, core 0 doesn't own the vnode of the empty key.
#[test]
fn operators_go_on_from_checkpoints_of_format_2_on_other_cores() {
    all_go_on(2, |cores| if cores == 1 { 6 } else { 3 });
}

#[test]
fn operators_go_on_from_checkpoints_of_format_3_on_other_cores() {
    all_go_on(3, |cores| if cores == 1 { 6 } else { 3 });
}

#[test]
fn operators_go_on_from_checkpoints_of_format_4_on_other_cores() {
    all_go_on(4, |cores| if cores == 1 { 6 } else { 3 });
}

fn all_go_on(format: u32, rescale: fn(usize) -> usize) {
    let scratch = tempfile::tempdir().unwrap();
    let archive = format!("{}/../compat/{format}/operators/killed.tar.gz", env!("CARGO_MANIFEST_DIR"));
    assert!(Command::new("tar").args(["-xzf", &archive, "-C"]).arg(scratch.path()).status().unwrap().success());

    let jobs: Vec<_> = fs::read_dir(scratch.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(jobs.len() >= 50);

    let failure =
        |job: &Path| go_on(job, rescale).err().map(|error| format!("{}: {error}\n", job.file_name().unwrap().display()));
    let failures: String = std::thread::scope(|scope| {
        let shares = jobs.chunks(jobs.len().div_ceil(THREADS));
        let threads: Vec<_> =
            shares.map(|jobs| scope.spawn(move || jobs.iter().filter_map(|job| failure(job)).collect::<String>())).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert!(failures.is_empty(), "{failures}");
}

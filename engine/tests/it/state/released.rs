//! Each stateful operator goes on from the checkpoints of a release (`compat/2/operators`), and ends with that release's answer.

use std::fs;
use std::path::Path;
use std::process::Command;

use tiderace_engine::embed::Pipeline;

/// The jobs mostly wait for their sources' rates.
const THREADS: usize = 8;

fn go_on(job: &Path) -> anyhow::Result<()> {
    let read = |name: &str| fs::read_to_string(job.join(name));
    let builder = Pipeline::builder(&read("job.sql")?).cores(read("cores")?.parse()?);
    let pipeline = builder.checkpoints(job.join("checkpoints")).start()?;
    let report = pipeline.wait()?;
    let (source, all) = if read("job.sql")?.contains("'nexmark'") { ("datagen", 2000) } else { ("events", 600) };
    let rows = report.progress.nodes.iter().find(|node| node.name == source).unwrap().rows_in;
    anyhow::ensure!((1..all).contains(&rows), "it read {rows} of {all} rows");
    let (answer, wanted) = (super::lines(&pipeline.query(&read("question.sql")?)?).concat(), read("answer")?);
    anyhow::ensure!(answer == wanted, "rows and their digest are {answer}, and were {wanted}");
    Ok(())
}

#[test]
fn operators_go_on_from_checkpoints_of_format_2() {
    let scratch = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../compat/2/operators/killed.tar.gz");
    assert!(Command::new("tar").args(["-xzf", archive, "-C"]).arg(scratch.path()).status().unwrap().success());
    let jobs: Vec<_> = fs::read_dir(scratch.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(jobs.len(), 50);
    let failure = |job: &Path| go_on(job).err().map(|error| format!("{}: {error}\n", job.file_name().unwrap().display()));
    let failures: String = std::thread::scope(|scope| {
        let shares = jobs.chunks(jobs.len().div_ceil(THREADS));
        let threads: Vec<_> =
            shares.map(|jobs| scope.spawn(move || jobs.iter().filter_map(|job| failure(job)).collect::<String>())).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert!(failures.is_empty(), "{failures}");
}

//! A program crashes midway. On restart it learns where to resume, and no row is lost or counted twice.
//!
//! `cargo run --example after_a_crash`

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use tiderace_engine::{InputBatch, Pipeline};

const SQL: &str = "CREATE TABLE words (word STRING) WITH ('connector' = 'memory');
    CREATE MATERIALIZED VIEW counts AS SELECT word, count(*) AS n FROM words GROUP BY word;";
const TEXT: &str = "the tide comes in and the tide goes out and the race goes on";

fn start(checkpoints: &Path) -> Result<Pipeline, Box<dyn std::error::Error>> {
    Ok(Pipeline::builder(SQL).checkpoints(checkpoints).checkpoint_interval(Duration::from_millis(100)).start()?)
}

/// Pushes words, each with the input position after it.
fn push(pipeline: &Pipeline, places: Range<usize>) -> Result<(), Box<dyn std::error::Error>> {
    let words = pipeline.input("words")?;
    for (at, word) in TEXT.split(' ').enumerate().skip(places.start).take(places.len()) {
        let row = words.batch(&[serde_json::json!({ "word": word })])?;
        words.push(InputBatch::new(row).at(at + 1))?;
    }
    Ok(())
}

/// Public so that a test can run it.
pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = tempfile::tempdir()?;
    let pipeline = start(folder.path())?;
    push(&pipeline, 0..5)?;
    pipeline.checkpoint()?;
    push(&pipeline, 5..8)?;
    // Equivalent to `kill -9`: everything after the checkpoint is lost.
    drop(pipeline);

    let pipeline = start(folder.path())?;
    let done = pipeline.input("words")?.resumed_from()?.unwrap_or(0);
    println!("{done} words are in the checkpoint: going on with the next one");
    push(&pipeline, done..usize::MAX)?;
    let answer = pipeline.query("SELECT sum(n) AS words, max(n) AS most FROM counts")?;
    let counts: Vec<serde_json::Value> = tiderace_engine::embed::to_serde(&answer)?;
    println!("{}", counts[0]);
    assert_eq!(counts[0], serde_json::json!({ "words": TEXT.split(' ').count(), "most": 3 }));
    pipeline.stop()?;
    Ok(())
}

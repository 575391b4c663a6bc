//! Where steps end.

use super::*;
use crate::connect::Position;

const ONE_CORE: CoreInit = CoreInit { core: CoreId(0), cores: 1 };

/// Polls to the end. Returns the rows and bad records up to the end of each step, and the position at the first.
fn steps(mut reader: Box<dyn SourceReader>, rows_max: usize) -> (Vec<(usize, usize)>, Position) {
    let mut ends = Vec::new();
    let mut counts = (0, 0);
    let mut changed = Vec::new();
    loop {
        let mut events = Vec::new();
        let answer = reader.poll(rows_max, &mut events).unwrap();
        for event in events {
            if let SourceEvent::Rows(batch) = event {
                counts = (counts.0 + batch.rows.num_rows(), counts.1 + batch.rejected.len());
            }
        }

        if ends.is_empty() {
            reader.position(&mut changed);
        }

        if reader.ended_step() || answer == SourcePoll::Finished {
            ends.push(counts);
        }

        if answer == SourcePoll::Finished {
            return (ends, changed.into_iter().collect());
        }
    }
}

fn source(path: &Path, format: &str) -> SourceRef {
    let schema = Arc::new(table().project(&[0]).unwrap());
    Table::new(&schema, &[("path", path.to_str().unwrap()), ("format", format)]).source().unwrap()
}

#[test]
fn steps_end_at_the_same_rows_whatever_the_size_of_polls_and_after_a_resume() {
    let dir = tempfile::tempdir().unwrap();
    let plain = dir.path().join("a.csv");
    let packed = dir.path().join("a.csv.zst");
    let text = format!("x\n{}x\n{}", "1\n".repeat(100_001), "1\n".repeat(100_002));
    fs::write(&plain, &text).unwrap();
    fs::write(&packed, zstd::encode_all(text.as_bytes(), 1).unwrap()).unwrap();

    for (path, rows_max) in [(&plain, 1), (&packed, 1 << 20)] {
        let (ends, position) = steps(source(path, "csv").open(ONE_CORE).unwrap(), rows_max);
        assert_eq!(ends, [(100_000, 1), (200_000, 2), (200_003, 2)]);
        let (ends, _) = steps(source(path, "csv").reopen(ONE_CORE, &position).unwrap(), 8192);
        assert_eq!(ends, [(100_000, 1), (100_003, 1)]);
    }
}

#[test]
fn no_step_ends_inside_an_update() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.json");
    let change = |op| format!("{{\"data\":{{\"id\":1}},\"op\":\"{op}\"}}\n");
    fs::write(&path, change("+I") + &(change("-U") + &change("+U")).repeat(50_001)).unwrap();
    assert_eq!(steps(source(&path, "changelog-json").open(ONE_CORE).unwrap(), 8192).0, [(99_999, 0), (100_003, 0)]);
}

#[test]
fn a_poll_has_about_the_rows_that_it_asks_for_and_whole_updates() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.json");
    let change = |op| format!("{{\"data\":{{\"id\":1}},\"op\":\"{op}\"}}\n");
    fs::write(&path, change("+I") + &(change("-U") + &change("+U")).repeat(1_000)).unwrap();

    let mut reader = source(&path, "changelog-json").open(ONE_CORE).unwrap();
    let mut total = 0;
    let mut answer = SourcePoll::More;
    while answer != SourcePoll::Finished {
        let mut events = Vec::new();
        answer = reader.poll(100, &mut events).unwrap();

        let before = total;
        for event in events {
            if let SourceEvent::Rows(batch) = event {
                total += batch.rows.num_rows();
            }
        }
        assert!(total - before <= 300 && total % 2 == 1, "from {before} to {total}");
    }
    assert_eq!(total, 2_001);
}

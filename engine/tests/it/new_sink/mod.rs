//! The example of a sink in the contributors' guide.

mod lines;

use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;

#[test]
fn the_guide_shows_the_compiled_text() {
    let block = concat!("```rust\n", include_str!("lines.rs"), "```\n");
    assert!(include_str!("../../../../docs/contributing/connector.md").contains(block), "copy lines.rs into the guide");
}

#[test]
fn the_example_writes_its_rows() {
    let folder = tempfile::tempdir().unwrap();
    let sql = format!(
        "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'lines', 'prefix' = '{}/out', 'format' = 'json');
         INSERT INTO numbers VALUES (1), (2);",
        folder.path().display()
    );

    let builder = Pipeline::builder(&sql).cores(1).connectors(lines::register(Connectors::default()));
    builder.checkpoints(folder.path().join("checkpoints")).start().unwrap().finish().unwrap();
    assert_eq!(std::fs::read_to_string(folder.path().join("out-0")).unwrap(), "{\"n\":1}\n{\"n\":2}\n");
}

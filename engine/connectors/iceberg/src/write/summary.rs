//! A snapshot's summary, from which engines estimate sizes and answer `COUNT(*)`.

use std::collections::HashMap;

use iceberg::spec::{Operation, PartitionSpec, SnapshotSummaryCollector, Summary};

use crate::manifest::{Entry, Listed};
use crate::state::State;

/// Each total, and the verb of what is subtracted from it.
const TOTALS: [(&str, &str); 6] = [
    ("records", "deleted"),
    ("data-files", "deleted"),
    ("files-size", "removed"),
    ("delete-files", "removed"),
    ("position-deletes", "removed"),
    ("equality-deletes", "removed"),
];

pub(super) fn summarize(base: &State, is_compaction: bool, added: &[Listed], removed: &[&Entry]) -> Summary {
    let operation = match added.iter().filter(|listed| listed.entry.is_data()).count() {
        _ if is_compaction => Operation::Replace,
        data_files if data_files == added.len() && removed.is_empty() => Operation::Append,
        0 => Operation::Delete,
        _ => Operation::Overwrite,
    };

    // Without a spec, the collector leaves out its figures for each partition.
    let schema = base.metadata.table.current_schema();
    let spec = || PartitionSpec::unpartition_spec().into();
    let mut collector = SnapshotSummaryCollector::default();
    for listed in added {
        collector.add_file(&listed.entry.file, schema.clone(), spec());
    }

    for entry in removed {
        collector.remove_file(&entry.file, schema.clone(), spec());
    }

    let mut figures = collector.build();
    figures.remove("changed-partition-count");
    count_vectors(&mut figures, "added", &Vec::from_iter(added.iter().map(|listed| &*listed.entry)));
    count_vectors(&mut figures, "removed", removed);

    let previous = base.record.as_ref().map(|record| record.summary());
    for (name, verb) in TOTALS {
        let key = format!("total-{name}");
        let change = |verb| figures.get(&format!("{verb}-{name}")).and_then(|text| text.parse().ok()).unwrap_or(0);
        let before = previous.as_ref().map_or(Some(0_u64), |summary| summary[&key].as_str()?.parse().ok());
        let total = before.and_then(|total| total.checked_add(change("added"))?.checked_sub(change(verb)));
        figures.extend(total.map(|total| (key, total.to_string())));
    }

    Summary { operation, additional_properties: figures }
}

/// The collector counts each deletion vector as a whole delete file.
fn count_vectors(figures: &mut HashMap<String, String>, verb: &str, entries: &[&Entry]) {
    let files = || entries.iter().map(|entry| &entry.file);
    let vectors = files().filter(|file| file.content_offset().is_some()).count();
    if vectors > 0 {
        let bytes = files().map(|file| file.content_size_in_bytes().map_or(file.file_size_in_bytes(), i64::unsigned_abs));
        figures.insert(format!("{verb}-files-size"), bytes.fold(0, u64::saturating_add).to_string());
        figures.insert(format!("{verb}-dvs"), vectors.to_string());
        figures.remove(&format!("{verb}-position-delete-files"));
    }
}

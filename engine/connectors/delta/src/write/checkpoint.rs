//! Writes log checkpoints. The kernel chooses their rows; its own writer would bypass the store's retries and syncs.

use std::sync::Arc;

use bytes::Bytes;
use delta_kernel::engine::arrow_data::EngineDataArrowExt as _;
use delta_kernel::engine::writer_options;
use delta_kernel::table_configuration::TableConfiguration;
use delta_kernel::{Engine, KernelError, KernelResult, Snapshot};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use serde::{Deserialize, Serialize};
use tiderace_base::error::Result;

use super::{check_features, definition, expiry};
use crate::log::Log;
use crate::metadata::features;
use crate::metadata::properties::{self, CHECKPOINT_INTERVAL, FILE_RETENTION};
use crate::state::State;

const HINT_FILE: &str = "_last_checkpoint";
/// A checkpoint repeats all files and tombstones. Large ones are written less often, to keep to this many actions per commit.
const ACTIONS_PER_COMMIT: u64 = 100;
const INTERVAL_MIN: u64 = 10;
const INTERVAL_MAX: u64 = 100;
const ROW_GROUP_ROWS_MAX: usize = 50_000;

/// The content of [`HINT_FILE`].
#[derive(Default, Serialize, Deserialize)]
struct Hint {
    version: u64,
    /// The number of actions.
    size: u64,
}

/// Writes a checkpoint if one is due; with `expires`, it then also removes what is past its retention.
pub(crate) fn maintain(state: &State, expires: bool) -> Result<()> {
    let log = &state.log;
    let last = read_hint(&state.log)?;
    let configured = state.metadata.properties().get(CHECKPOINT_INTERVAL).and_then(|commits| commits.parse().ok());
    let interval = configured.unwrap_or((last.size / ACTIONS_PER_COMMIT).clamp(INTERVAL_MIN, INTERVAL_MAX));
    if state.version.saturating_sub(last.version) < interval.max(1) {
        return Ok(());
    }

    check_features(log, &state.metadata, false)?;
    let (content, size) = log.checked(encode(state.kernel()?.as_ref(), log.engine()))?;

    // The checkpoint drops expired tombstones, which are the only record of their files.
    // But a file that cannot be deleted must not prevent checkpoints.
    let removal = if expires { expiry::remove_files(state) } else { Ok(()) };

    let is_new = log.store.put_if_absent(&log.file(&format!("{:020}.checkpoint.parquet", state.version)), &content)?;
    if is_new && read_hint(log)?.version < state.version {
        log.store.put(&log.file(HINT_FILE), &serde_json::json!(Hint { version: state.version, size }).to_string().into())?;
        if expires {
            expiry::clean_log(state, last.version)?;
        }
    }

    removal
}

fn read_hint(log: &Log) -> Result<Hint> {
    let content = log.store.get_if_exists(&log.file(HINT_FILE))?;
    Ok(content.and_then(|content| serde_json::from_slice(&content).ok()).unwrap_or_default())
}

/// The file and its number of actions. Only the compressed result is kept in memory.
fn encode(snapshot: &Snapshot, engine: &dyn Engine) -> KernelResult<(Bytes, u64)> {
    let actions = Arc::new(for_checkpoint(snapshot)?).create_checkpoint_writer(engine)?.checkpoint_data(engine)?;
    let mut batches = actions.map(|batch| batch?.apply_selection_vector()?.try_into_record_batch());
    let first = batches.next().ok_or(KernelError::MissingMetadata)??;
    let settings =
        WriterProperties::builder().set_compression(Compression::SNAPPY).set_max_row_group_row_count(Some(ROW_GROUP_ROWS_MAX));
    let mut content = Vec::new();

    let mut writer =
        ArrowWriter::try_new_with_options(&mut content, first.schema(), writer_options().with_properties(settings.build()))?;
    for batch in [Ok(first)].into_iter().chain(batches) {
        writer.write(&batch?)?;
    }

    let size = writer.close()?.file_metadata().num_rows() as u64;
    Ok((content.into(), size))
}

/// The same log with a configuration that the kernel understands. The checkpoint still gets the real one, from the log.
fn for_checkpoint(snapshot: &Snapshot) -> KernelResult<Snapshot> {
    let config = snapshot.table_configuration();
    let mut set = snapshot.metadata_configuration().clone();
    let retention = properties::format_interval(properties::retention_ms(&set, FILE_RETENTION));
    set.insert(FILE_RETENTION.to_owned(), retention);
    let metadata = definition::replace(config.metadata(), config.metadata().schema_string().clone(), set);
    let protocol = features::checkpoint_protocol(config.protocol())?;
    let config = TableConfiguration::try_new(metadata, protocol, snapshot.table_root().clone(), snapshot.version())?;
    Snapshot::new(snapshot.log_segment().clone(), config)
}

//! Keeps the registry schema of a sink's keys across restarts and revisions. Its id is part of a key's bytes, by which Kafka
//! partitions and compacts, so a newer version of the subject would turn every key into a different one.

use std::path::PathBuf;
use std::sync::Mutex;

use crate::connect::JobRun;
use crate::error::Result;
use crate::{lock, table_files};

/// Holds the topic and the id.
pub const FILE: &str = "key-schema-1";

pub struct KeySchema {
    topic: String,
    folder: Option<PathBuf>,
    /// The id that an earlier run has written to the topic.
    pub earlier: Option<u32>,
    stored: Mutex<Option<u32>>,
}

impl KeySchema {
    pub fn load(run: &JobRun, topic: &str) -> Result<Self> {
        let folder = run.checkpoints.as_ref().map(|checkpoints| checkpoints.folder.clone());
        let mut files = Vec::new();
        if let Some(folder) = &folder {
            files.extend(table_files::read(folder, FILE)?);
            files.extend(table_files::read_in_revisions(folder, FILE)?);
            files.extend(table_files::read_in_other_tables(folder, FILE)?);
        }

        let earlier = files.iter().find_map(|text| text.strip_prefix(topic)?.strip_prefix(' ')?.parse().ok());
        Ok(Self { topic: topic.to_owned(), folder, earlier, stored: Mutex::default() })
    }

    /// Call before the first record with this id is sent.
    pub fn store(&self, id: u32) -> Result<()> {
        let mut stored = lock(&self.stored);
        if let Some(folder) = self.folder.as_ref().filter(|_| *stored != Some(id)) {
            if let Some(earlier) = self.earlier.filter(|earlier| *earlier != id) {
                tracing::warn!(
                    topic = self.topic,
                    "the key schema has changed from id {earlier} to {id}; new records will not replace older ones with the same key"
                );
            }
            table_files::write(folder, FILE, &format!("{} {id}", self.topic))?;
            *stored = Some(id);
        }

        Ok(())
    }
}

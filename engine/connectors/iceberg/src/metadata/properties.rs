//! Table properties.

use std::str::FromStr;

use tiderace_base::error::Result;

use super::Metadata;
use crate::error::corrupt;

pub(crate) const DATA_PATH: &str = "write.data.path";
pub(crate) const DELETE_OLD_METADATA: &str = "write.metadata.delete-after-commit.enabled";
pub(crate) const ENCRYPTION_KEY: &str = "encryption.key-id";
pub(crate) const GC: &str = "gc.enabled";
pub(crate) const MERGE_MANIFESTS: &str = "commit.manifest-merge.enabled";
pub(crate) const METADATA_CODEC: &str = "write.metadata.compression-codec";
pub(crate) const NAME_MAPPING: &str = "schema.name-mapping.default";
pub(crate) const OLD_METADATA_MAX: &str = "write.metadata.previous-versions-max";
pub(crate) const SNAPSHOT_AGE_MAX: &str = "history.expire.max-snapshot-age-ms";
pub(crate) const SNAPSHOTS_MIN: &str = "history.expire.min-snapshots-to-keep";

/// The property that holds a sink's last committed checkpoint.
pub(crate) fn marker(key: &str) -> String {
    format!("tiderace.checkpoint.{key}")
}

impl Metadata {
    pub fn property(&self, key: &str) -> Option<&str> {
        self.table.properties().get(key).map(String::as_str)
    }

    /// A number or a boolean.
    pub fn parsed<T: FromStr>(&self, key: &str) -> Result<Option<T>> {
        let invalid = |text| corrupt(format!("the property '{key}' cannot be '{text}'")).hint("correct the table property");
        self.property(key).map(|text| text.trim().to_ascii_lowercase().parse().map_err(|_| invalid(text))).transpose()
    }

    /// Whether manifests may show values of a column.
    pub fn allows_bounds(&self, column: &str) -> bool {
        let own = self.property(&format!("write.metadata.metrics.column.{column}"));
        let mode = own.or(self.property("write.metadata.metrics.default")).unwrap_or_default();
        !mode.eq_ignore_ascii_case("none") && !mode.eq_ignore_ascii_case("counts")
    }
}

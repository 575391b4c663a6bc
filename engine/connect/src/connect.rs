//! Sources and sinks: the traits that every connector implements, and the connectors that need no external client.
//!
//! ```text
//! CREATE TABLE … WITH (…) ── ConnectorSpec::source/sink ──▶ PlannedSource / PlannedSink (planned once, checked before any I/O)
//!                                                              │ open(core)
//!                                                              ▼
//!                                               dyn SourceReader / dyn SinkWriter      (one per core)
//! ```
//! A reader or writer that may block (files, sockets) declares [`Ring::Io`] and is hosted on a thread of its own, behind a
//! bounded ring; one that only computes (generators, `blackhole`) declares [`Ring::Core`] and is called on the pinned core
//! itself, where it must never block.

// rustdoc ignores `#[doc(hidden)]` on these lines where `tiderace-engine` shows this module, so the definitions have it too.
pub use tiderace_base::batch::Weights;
pub use tiderace_base::row::{Rejected, RowKind};
pub use tiderace_base::time::Watermark;

#[doc(hidden)]
pub use crate::builtin::{blackhole, datagen, filesystem, memory, nexmark, print, random, values};
#[doc(hidden)]
pub use crate::held::{HeldPieces, PARTIAL_COMMITS};
#[doc(hidden)]
pub use crate::outbox;
#[doc(hidden)]
pub use crate::refusals;
#[doc(hidden)]
pub use crate::refused_files;
#[doc(hidden)]
pub use crate::s3;
#[doc(hidden)]
pub use crate::table::column_type;
pub use crate::table::connectors::{Connector, Connectors, UNCHANGED, UPSERT_KEY};
pub use crate::table::description::{Describe, List, ListedTable, TableDescription};
#[doc(hidden)]
pub use crate::table::description::{History, ReadTable, TableChange, TableHistory};
pub use crate::table::edits::{EditRules, KeepsPosition, OptionEffect};
pub use crate::table::options::{OptionSpec, OptionType, Options, parse_bytes, parse_duration};
pub use crate::table::registry::{ConnectorSpec, TableSpec, connector, connectors};
pub use crate::table::secrets::Secrets;
#[doc(hidden)]
pub use crate::table::table_options;
#[doc(hidden)]
pub use crate::table::{connectors::matches_pattern, jdbc, roles::Role as OptionRole};
pub use crate::traits::any_sink::Sink;
pub use crate::traits::any_source::Source;
#[doc(hidden)]
pub use crate::traits::composite;
#[doc(hidden)]
pub use crate::traits::copy;
#[doc(hidden)]
pub use crate::traits::earlier_rows;
#[doc(hidden)]
pub use crate::traits::exactly_once;
#[doc(hidden)]
pub use crate::traits::gtid;
#[doc(hidden)]
pub use crate::traits::hints::ScanHints;
pub use crate::traits::history::{WriteHistory, WriteStamp};
#[doc(hidden)]
pub use crate::traits::key_selection;
#[doc(hidden)]
pub use crate::traits::known_target::{ACCEPT_LOSS, FILL_AGAIN, KnownTarget, TargetIdentity, is_loss_of_rows};
#[doc(hidden)]
pub use crate::traits::log_progress;
#[doc(hidden)]
pub use crate::traits::offline;
#[doc(hidden)]
pub use crate::traits::reload;
#[doc(hidden)]
pub use crate::traits::replay;
#[doc(hidden)]
pub use crate::traits::row_times;
pub use crate::traits::run::{ConnectorStatus, FileMirror, Generation, JobRun, RunCheckpoints, RunFlags, Slot};
pub use crate::traits::sink::{
    ChangelogMode, Changes, CommitRecovery, DirectWriter, LOCAL_TIME_ZONE, PlannedSink, SinkCapabilities, SinkRef, SinkWriter,
    TwoPhaseCommit,
};
#[doc(hidden)]
pub use crate::traits::source::IdentifiedServer;
pub use crate::traits::source::{
    AnySource, CheckpointListener, EditContext, EventTime, FUTURE_SPLITS, KnownInput, LinkedSource, LookupSource, NoRows,
    PeerMessages, PlannedSource, Position, Pushdown, ReplicationSlot, Resumable, SourceBatch, SourceCapabilities, SourceEvent,
    SourcePoll, SourceReader, SourceRef,
};
#[doc(hidden)]
pub use crate::traits::table_refusal::TableRefusal;
pub use crate::traits::{CoreInit, Ring, lookup};

//! What a job's reconciliation needs of snapshots. The controllers of the snapshots themselves, in `crate::snapshots`, build on
//! it.

pub(crate) mod cron;
mod health;
pub(crate) mod helpers;
pub(crate) mod jobs;
pub(crate) mod object;
pub(crate) mod render;

pub(crate) use cron::check_schedule;
pub(crate) use jobs::{FinalSnapshot, RestoreFacts, SnapshotFacts, Wanted, create, end_restore, facts, serve_restore};
pub(crate) use object::{Pin, Trigger, message_of, phase_of, trigger_of};

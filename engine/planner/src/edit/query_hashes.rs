//! Lets a sink recognize the rows that the same query has written before the job lost its checkpoints. This does I/O.

use std::collections::{BTreeMap, BTreeSet};

use twox_hash::XxHash3_64;

use super::descriptor::Class;
use super::outline::{Entry, Outline};
use super::resync;
use crate::ids::NodeId;
use crate::job::JobPlan;
use crate::runtime::graph::Role;
use crate::settings::resync::ResyncRequest;

/// For each sink table that new snapshots could fill, a hash of its queries and of the servers that they read.
pub(super) fn of(job: &JobPlan) -> BTreeMap<String, u64> {
    let has_servers = job.graph.sources().any(|(_, source)| source.capabilities().server.is_some());
    let commits_in_parts = job
        .graph
        .nodes
        .iter()
        .any(|node| matches!(&node.role, Role::Sink(spec) if spec.sink.capabilities().forces_partial_commits));
    if !has_servers || commits_in_parts {
        return BTreeMap::new();
    }

    let outline = Outline::with_ids(job, &BTreeMap::new());
    let sinks = outline.entries().filter(|entry| entry.descriptor.class == Class::Sink);
    let requests = Vec::from_iter(sinks.map(|sink| ResyncRequest::new(sink.descriptor.table.as_deref(), "")));
    let mut servers = BTreeMap::new();
    let mut hashes = BTreeMap::new();

    for table in resync::replaceable(&outline, &Vec::from_iter(&requests)) {
        let nodes = outline.sinks_of(&table).flat_map(|sink| job.stream.upstream_ids(NodeId(sink.node as u32), |_| true));
        let entries = BTreeSet::from_iter(nodes.map(|node| node.0 as usize)).into_iter().filter_map(|node| outline.get(node));
        let texts: Option<String> = entries.map(|entry| describe(job, entry, &mut servers)).collect();
        hashes.extend(texts.map(|text| (table.clone(), XxHash3_64::oneshot(text.as_bytes()))));
    }

    hashes
}

/// The ID of the server at each address; `None` if it hasn't answered.
type Servers<'j> = BTreeMap<&'j BTreeMap<String, String>, Option<String>>;

/// `None` for a source whose server is unknown. An address is not enough, as each shard's job may read `localhost`.
fn describe<'j>(job: &'j JobPlan, entry: &Entry, servers: &mut Servers<'j>) -> Option<String> {
    let (Class::Source, Role::Source(spec)) = (entry.descriptor.class, &job.graph.nodes[entry.node].role) else {
        return Some(entry.text.clone());
    };

    let address = job.addresses.get(entry.descriptor.table.as_ref()?)?;
    let server = spec.source.capabilities().server?;
    let id = servers.entry(address).or_insert_with(|| server.server_id().ok()).as_ref()?;
    Some(format!("{}{address:?} {id}", entry.text))
}

//! What a node is started with: the files that a pod mounts, and its flags.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use tiderace_crds::admin::PEER_PORT;
use tiderace_crds::admin::v1::{RescaleRequest, StartOrder};
use tiderace_node::Config;
use tiderace_runtime::runtime::remote::is_remote;

use super::certificates::Identity;
use crate::deployment::{Deployment, JOB, Platform, connectors};
use crate::machine::disk::MOUNTS_FOLDER;
use crate::machine::scheduler::unsimulated;

const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Also for a bucket and for hung disks, whose defaults would make each seed take longer.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
pub const SHARE_DELAY: Duration = Duration::from_secs(6);

/// It stays the same when a container restarts, except for `rescale`.
#[derive(Clone)]
pub struct NodeSpec {
    pub deployment: Deployment,
    /// Plain machines agree on this and the rest by themselves.
    pub epoch: u64,
    pub order: StartOrder,
    pub rescale: Option<RescaleRequest>,
}

/// The address with this number. A pod's is its ordinal.
pub fn address(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, 10 + number as u8)
}

fn mounts(host: usize) -> PathBuf {
    Path::new(MOUNTS_FOLDER).join(host.to_string())
}

pub fn termination_log(host: usize) -> PathBuf {
    mounts(host).join("termination-log")
}

impl NodeSpec {
    pub fn workers(&self) -> usize {
        self.deployment.layout.processes()
    }

    /// Writes the node's files. `addresses` is by host.
    pub fn mount(&self, host: usize, addresses: &[Ipv4Addr], identity: &Identity) -> Config {
        let folder = mounts(host);
        unsimulated(|| {
            identity.write_to(&folder);
            fs::write(folder.join("job.yaml"), self.manifest()).unwrap();
            fs::write(termination_log(host), "").unwrap();
        });

        let mut config = Config {
            connectors: connectors(),
            previous_directory: folder.join("previous"),
            secrets_directory: folder.join("secrets"),
            job_directory: folder.clone(),
            tls_directory: folder,
            work_directory: self.deployment.folder_of(host),
            termination_log: termination_log(host),
            ordinal: Some(host as u16),
            listen_address: Some(addresses[host].into()),
            drain_timeout: DRAIN_TIMEOUT,
            failover_timeout: Some(FAILOVER_TIMEOUT),
            pin: false,
            ..Config::default()
        };

        if self.deployment.platform == Platform::Machines {
            config.address = Some(addresses[host].to_string());
            config.join = Some(addresses[usize::from(host == 0)].to_string());
            config.share_delay = SHARE_DELAY;
        } else {
            config.job_uid = Some("uid".to_owned());
            config.deploy_epoch = self.epoch;
            config.workers = self.workers() as u16;
            config.peers = Some(format!("127.0.0.1{{ordinal}}:{PEER_PORT}"));
            config.pod_ip = config.listen_address;
            config.start_order = Some(serde_json::to_string(&self.order).unwrap());
            config.rescale = Some(self.rescale.iter().map(|request| serde_json::to_string(request).unwrap()).collect());
        }

        config
    }

    fn manifest(&self) -> String {
        let Deployment { sql, layout, tuning, location, .. } = &self.deployment;
        let mut settings = BTreeMap::from_iter(self.deployment.settings());
        if is_remote(location) {
            settings.insert("checkpoint.directory", location.display().to_string());
        }
        if tuning.spills {
            settings.insert("engine.memory", format!("{} KiB", self.deployment.spilling_memory_bytes() >> 10));
            settings.insert("state.directory", "state".to_owned());
        }

        let spec = json!({
            "sql": {"inline": sql},
            "config": settings,
            "replicas": layout.processes(),
            "maxParallelism": layout.max_parallelism,
            "resources": {"cpu": layout.cores_each},
            "storage": {"size": "1Gi", "copies": layout.copies},
        });
        json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": JOB}, "spec": spec})
            .to_string()
    }
}

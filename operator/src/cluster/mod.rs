//! Access to the Kubernetes API: client layers, leader election, events and object ownership.

pub mod count_requests;
pub mod election;
pub mod events;
pub mod managed_fields;
pub mod node_affinity;
pub mod ownership;
pub mod permits;
pub mod rbac;
pub mod server_time;
pub mod time_limit;

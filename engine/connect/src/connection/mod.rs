//! What the connectors' clients of servers share. OAuth tokens are in `tiderace-clients`, as object stores need them too.
//!
//! | module | what it does |
//! |---|---|
//! | `monitor` | says what a table waits for, and ends its waits with the job |
//! | `retry` | tells outages from other faults, and waits them out |
//! | `socket`, `batching` | a TCP stream that can be cancelled; reads of many small messages |
//! | `capture` | the reader in front of a thread that captures changes |
//! | `read_ahead` | reads a large table over several connections |

mod batching;
pub mod capture;
mod monitor;
pub mod read_ahead;
mod retry;
mod socket;

pub use batching::BatchingSocket;
pub use monitor::{Cancelled, Monitor, TICK, Waiting, pause};
pub use retry::{Classify, Outage, Retry, backoff};
pub use socket::Socket;

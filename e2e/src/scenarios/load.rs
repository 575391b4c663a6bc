//! A load of orders in Kafka, and the check of what a job made of them.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::servers::{KAFKA_BROKERS, Servers};
use super::workers::RECOVERY;
use crate::wait::until;

const CUSTOMERS: u64 = 50;
/// The usual load: this many orders, then a pause.
const BURST: (u64, Duration) = (20, Duration::from_millis(50));

/// By customer, the number of orders and the sum of their ids. A lost order and a repeated one do not cancel out.
pub(super) type Totals = BTreeMap<u64, (u64, u64)>;

/// The tables `orders`, which the load fills, and `totals`, which [`Load::check`] reads.
pub(super) fn tables() -> String {
    format!(
        "CREATE TABLE orders (id BIGINT, customer BIGINT) WITH ('connector' = 'kafka', {KAFKA_BROKERS}, 'topic' = 'orders',
           'format' = 'json', 'scan.startup.mode' = 'earliest-offset');
         CREATE TABLE totals (customer BIGINT, n BIGINT, ids BIGINT, PRIMARY KEY (customer) NOT ENFORCED)
           WITH ('connector' = 'upsert-kafka', {KAFKA_BROKERS}, 'topic' = 'totals', 'key.format' = 'json', 'value.format' = 'json',
           'sink.delivery-guarantee' = 'exactly-once');"
    )
}

/// Writes orders with Kafka's own producer until it is finished or dropped.
pub(super) struct Load {
    is_over: Arc<AtomicBool>,
    /// The orders between two pauses.
    burst: Arc<AtomicU64>,
    task: tokio::task::JoinHandle<Result<Totals>>,
}

impl Load {
    pub fn start() -> Result<Self> {
        Self::resume(Totals::new())
    }

    /// Continues after the orders of a load that has finished.
    pub fn resume(mut totals: Totals) -> Result<Self> {
        let mut producer = Servers::command("write-keyed orders").stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        let is_over = Arc::new(AtomicBool::new(false));
        let burst = Arc::new(AtomicU64::new(BURST.0));
        let seen = Arc::clone(&is_over);
        let size = Arc::clone(&burst);

        let task = tokio::task::spawn_blocking(move || {
            let mut input = producer.stdin.take().context("no stdin")?;
            for id in (orders(&totals) + 1..).take_while(|_| !seen.load(Ordering::Relaxed)) {
                let customer = id % CUSTOMERS;
                // Keyed by id, so that every customer's orders are in all partitions and cross between workers.
                writeln!(input, "{id}\t{}", json!({"id": id, "customer": customer}))?;
                let total = totals.entry(customer).or_default();
                *total = (total.0 + 1, total.1 + id);
                if id % size.load(Ordering::Relaxed) == 0 {
                    std::thread::sleep(BURST.1);
                }
            }

            drop(input);
            ensure!(producer.wait()?.success(), "the producer failed");
            Ok(totals)
        });
        Ok(Self { is_over, burst, task })
    }

    /// Writes about this many orders per second from now on.
    pub fn set_rate(&self, orders: u64) {
        self.burst.store((orders * u64::from(BURST.1.subsec_millis()) / 1000).max(1), Ordering::Relaxed);
    }

    /// Ends the load, and returns the totals of all its orders.
    pub async fn finish(mut self) -> Result<Totals> {
        self.is_over.store(true, Ordering::Relaxed);
        (&mut self.task).await?
    }

    /// Ends the load, and compares the topic `totals`, as Kafka's own `read_committed` consumer sees it, with what was written.
    /// Returns the number of orders.
    pub async fn check(self, servers: &Servers) -> Result<u64> {
        let expected = self.finish().await?;
        let found = until("the totals include the last order", RECOVERY, async || {
            let found = totals_of(&servers.run("dump totals", "").await?);
            if let Ok(found) = &found {
                ensure!(orders(found) >= orders(&expected), "they count {} of {} orders", orders(found), orders(&expected));
            }
            Ok(found)
        })
        .await??;
        ensure!(found == expected, "the totals are {found:?}, expected {expected:?}");

        Ok(orders(&expected))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// The number of orders.
pub(super) fn orders(totals: &Totals) -> u64 {
    totals.values().map(|total| total.0).sum()
}

/// The last totals in the topic. A count that does not grow shows that output was repeated.
fn totals_of(records: &str) -> Result<Totals> {
    let mut totals = Totals::new();
    for record in records.lines().filter(|line| line.starts_with('{')) {
        let value: Value = serde_json::from_str(record)?;
        let field = |name: &str| value[name].as_u64().with_context(|| format!("{record} has no {name}"));
        let total = (field("n")?, field("ids")?);
        if let Some(before) = totals.insert(field("customer")?, total) {
            ensure!(before.0 < total.0, "{record} follows {before:?}");
        }
    }

    Ok(totals)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn repeated_output_is_noticed() {
        let records =
            |counts: &[u64]| counts.iter().map(|n| json!({"customer": 7, "n": n, "ids": 9}).to_string() + "\n").collect();
        let growing: String = records(&[1, 3]);
        let repeated: String = records(&[1, 3, 3, 4]);
        assert_eq!(totals_of(&growing).unwrap(), Totals::from([(7, (3, 9))]));
        assert!(totals_of(&repeated).is_err());
    }
}

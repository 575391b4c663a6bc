//! The Kafka broker and the PostgreSQL server beside the cluster. Only one scenario at a time can use them.

use std::process::Command;

use anyhow::Result;

use crate::cluster::{checkout, output, output_with_input};
use crate::namespace::Namespace;

/// The options of a table on that broker.
pub(super) const KAFKA_BROKERS: &str = "'properties.bootstrap.servers' = '10.210.0.1:29092'";

/// The demo's servers, stopped on drop.
pub(super) struct Servers;

impl Servers {
    /// Starts an empty broker.
    pub(super) async fn start(ns: &Namespace) -> Result<Self> {
        let servers = Self;
        for words in ["down", &format!("up {}", ns.name())] {
            servers.run(words, "").await?;
        }
        Ok(servers)
    }

    pub(super) fn command(words: &str) -> Command {
        let mut command = Command::new(checkout().join("examples/kubernetes/servers"));
        command.args(words.split(' '));
        command
    }

    pub(super) async fn run(&self, words: &str, input: &str) -> Result<String> {
        let mut command = Self::command(words);
        let input = input.to_owned();
        tokio::task::spawn_blocking(move || output_with_input(&mut command, &input)).await?
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        if let Err(error) = output(&mut Self::command("down")) {
            eprintln!("e2e: servers may be left: {error:#}");
        }
    }
}

//! The copy of a whole database, on several workers.

use anyhow::{Result, ensure};
use serde_json::json;

use super::plugin::printed;
use super::servers::Servers;
use crate::job::{Job, manifest, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

const SQL: &str = "SET 'checkpoint.interval' = '1 s';
    CREATE CATALOG pg WITH ('type' = 'jdbc', 'base-url' = 'jdbc:postgresql://10.210.0.1:25432', 'default-database' = 'tiderace',
      'username' = 'tiderace', 'password' = 'tiderace');
    CREATE DATABASE pg.mirror AS DATABASE pg.tiderace INCLUDING ALL TABLES /*+ OPTIONS('slot.name' = 'mirror') */;";

async fn in_target(servers: &Servers, sql: &str) -> Result<String> {
    servers.run("postgres sql", &format!("\\set QUIET on\n\\c mirror\n{sql}")).await
}

async fn until_same(servers: &Servers, query: &str) -> Result<()> {
    let expected = servers.run("postgres sql", query).await?;
    until(format!("the target has the rows of {query}"), secs(180), async || {
        let found = in_target(servers, query).await?;
        ensure!(found == expected, "it has\n{found}instead of\n{expected}");
        Ok(())
    })
    .await
}

pub async fn copy_follows_tables_and_is_repaired(ns: Namespace) -> Result<()> {
    let servers = Servers;
    servers.run("down", "").await?;
    servers.run("postgres start", "").await?;

    let table = "CREATE TABLE a (id int PRIMARY KEY, v int); INSERT INTO a SELECT n, n FROM generate_series(1, 20) n";
    servers.run("postgres sql", &format!("CREATE DATABASE mirror; {table}")).await?;

    let job = with(manifest("mirror", SQL), "/storage", json!({"size": "1Gi", "retention": "Delete"}));
    let job = Job::apply(&ns, &with(job, "/replicas", json!(2))).await?;
    until_same(&servers, "TABLE a ORDER BY id").await?;

    for (change, query) in [
        ("CREATE TABLE b (id int PRIMARY KEY); INSERT INTO b VALUES (1)", "TABLE b"),
        ("ALTER TABLE a RENAME v TO w; UPDATE a SET w = 0 WHERE id < 5", "SELECT id, w FROM a ORDER BY id"),
    ] {
        servers.run("postgres sql", change).await?;
        until_same(&servers, query).await?;
    }

    job.ready("Running").await?;
    in_target(&servers, "UPDATE b SET id = 2").await?;
    printed(&ns, &["resync", "mirror", "b"], None, 0).await?;
    until_same(&servers, "TABLE b").await?;
    job.delete().await?;
    job.gone(secs(90)).await?;

    let left = servers.run("postgres sql", "TABLE pg_replication_slots").await?;
    ensure!(left.trim().is_empty(), "the database still has {left}");
    Ok(())
}

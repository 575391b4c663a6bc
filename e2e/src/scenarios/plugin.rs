//! `kubectl tiderace` on a real cluster: every command, as its user sees it.

use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::cache;
use crate::job::{Job, endless, manifest};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

/// This build's plugin in the scenario's namespace.
pub(super) async fn command(ns: &Namespace, arguments: &[&str]) -> Result<Command> {
    let program = std::env::current_exe()?.parent().context("the executable has no parent directory")?.join("kubectl-tiderace");
    let kubeconfig = ns.cluster().run(&["kubeconfig"]).await?;
    let mut command = Command::new(program);
    command.args(["--kubeconfig", kubeconfig.trim(), "-n", ns.name()]).args(arguments);
    // For `cp`, as kubectl sets it for its plugins.
    command.env("KUBECTL_PATH", ns.cluster().root().join("e2e/kubectl"));
    Ok(command)
}

/// Runs the plugin and returns the outcome, successful or not.
pub async fn plugin(ns: &Namespace, arguments: &[&str], input: Option<String>) -> Result<Output> {
    use std::io::Write as _;

    let mut command = command(ns, arguments).await?;
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

    tokio::task::spawn_blocking(move || {
        let mut child = command.spawn().context("cannot start kubectl-tiderace")?;
        let mut stdin = child.stdin.take().context("no stdin")?;
        if let Some(text) = input {
            stdin.write_all(text.as_bytes())?;
        }
        drop(stdin);
        Ok(child.wait_with_output()?)
    })
    .await?
}

/// Checks the plugin's exit code and returns its output.
pub(super) async fn printed(ns: &Namespace, arguments: &[&str], input: Option<String>, code: i32) -> Result<String> {
    let output = plugin(ns, arguments, input).await?;
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.code() == Some(code), "kubectl tiderace {arguments:?} ended with {}: {text}", output.status);
    Ok(text)
}

pub(super) fn has(text: &str, words: &[&str]) -> Result<()> {
    for word in words {
        ensure!(text.contains(word), "{word:?} is not in:\n{text}");
    }
    Ok(())
}

/// Each command does what its help says.
pub async fn plugin_commands(ns: Namespace) -> Result<()> {
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "cred"}, "stringData": {"password": "hunter2-that-nobody-sees"},
    });
    ns.apply(&secret).await?;

    let mut steady = manifest("steady", &endless(1));
    steady["spec"]["sql"]["secretRefs"] = json!({"pw": {"name": "cred", "key": "password"}});

    let job = Job::apply(&ns, &steady).await?;
    let refused = Job::apply(&ns, &manifest("refused", "SELECT no_such_function(1);")).await?;
    job.ready("Running").await?;
    refused.stalled(&["PlanInvalid"], "TR-").await?;
    job.row(3).await?;

    has(&printed(&ns, &["status"], None, 0).await?, &["steady", "refused", "PlanInvalid"])?;
    has(&printed(&ns, &["status", "refused"], None, 1).await?, &["refused", "TR-"])?;
    has(&printed(&ns, &["status", "steady"], None, 0).await?, &["Ready", "Running", "steady-0"])?;
    has(&printed(&ns, &["top", "steady"], None, 0).await?, &["steady"])?;
    has(&printed(&ns, &["explain", "steady"], None, 0).await?, &["numbers", "out"])?;
    has(&printed(&ns, &["logs", "steady", "--tail", "100000"], None, 0).await?, &["row> +I[1]"])?;

    let good = manifest("new", &endless(1)).to_string();
    has(&printed(&ns, &["check", "-f", "-"], Some(good), 0).await?, &["new"])?;
    let bad = manifest("new", "CREATE TABLE t (n BIGINT) WITH (connector = 'datagen');\nSELECT m FROM t;").to_string();
    has(&printed(&ns, &["check", "-f", "-"], Some(bad), 1).await?, &["TR-", "line 2"])?;

    until("the planning pods of the plugin and the operator are gone", secs(90), async || {
        let left = ns.list("v1", "Pod", "app.kubernetes.io/name in (streamingjob-plan,streamingjob-check)").await?;
        ensure!(left.is_empty(), "{} are left", left.len());
        Ok(())
    })
    .await?;

    printed(&ns, &["suspend", "steady"], None, 0).await?;
    job.ready("Suspended").await?;
    printed(&ns, &["resume", "steady"], None, 0).await?;
    job.ready("Running").await?;

    let before = job.incarnation().await?;
    printed(&ns, &["restart", "steady"], None, 0).await?;
    until("the restart has another pod", secs(90), async || {
        ensure!(job.incarnation().await?.0 != before.0, "it is the same");
        Ok(())
    })
    .await?;

    job.ready("Running").await?;
    job.row(1).await?;

    let folder = cache()?.join("report");
    std::fs::create_dir_all(&folder)?;
    let archive = folder.join("steady.tar.gz");
    printed(&ns, &["report", "steady", "-o", &archive.display().to_string()], None, 0).await?;

    let extract = crate::cluster::output(std::process::Command::new("tar").args(["-xzOf"]).arg(&archive))?;
    has(&extract, &["steady", "StreamingJob", "row> +I["])?;
    ensure!(!extract.contains("hunter2-that-nobody-sees"), "the report has a secret's value");
    ensure!(!extract.contains("PRIVATE KEY"), "the report has a private key");

    Ok(())
}

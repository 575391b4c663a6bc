//! A job on plain machines, each in a network namespace of its own, set up as the guide says.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use serde_json::json;

use super::{JoinJob, holds, signal, until};

/// Hosts on a bridge. The namespaces end with their processes, and the machine's own network is not touched.
struct Machines {
    folder: tempfile::TempDir,
    /// The processes that hold the namespaces: those of the hosts, then the bridge's.
    namespaces: Vec<Child>,
    workers: Vec<Option<Child>>,
    copies: usize,
}

impl Machines {
    /// `None` without the right to make namespaces.
    fn new(hosts: usize) -> Option<Self> {
        if !Command::new("unshare").args(["--net", "true"]).status().is_ok_and(|status| status.success()) {
            assert!(Command::new(crate::root().join(".ci/skip")).arg("network namespaces need root").status().unwrap().success());
            return None;
        }

        let hold = |_| Command::new("unshare").args(["--net", "cat"]).stdin(Stdio::piped()).spawn().unwrap();
        let namespaces = (0..=hosts).map(hold).collect();
        let workers = (0..hosts).map(|_| None).collect();
        let machines = Self { folder: tempfile::tempdir().unwrap(), namespaces, workers, copies: 1 };
        let namespace_of = |process: u32| std::fs::read_link(format!("/proc/{process}/ns/net")).unwrap();
        until("namespaces", || {
            holds(machines.namespaces.iter().all(|one| namespace_of(one.id()) != namespace_of(std::process::id())), ())
        });
        machines.shell(hosts, "ip link add switch up type bridge");

        for host in 0..hosts {
            let process = machines.namespaces[host].id();
            machines.shell(hosts, &format!("ip link add port{host} up master switch type veth peer name eth0 netns {process}"));
            machines.shell(host, &format!("ip link set lo up; ip link set eth0 up; ip address add 10.0.0.1{host}/24 dev eth0"));
        }

        let guide = std::fs::read_to_string(crate::root().join("docs/guide/machines.md")).unwrap();
        machines.shell(hosts, guide.split("```console\n").nth(1).unwrap().split("```").next().unwrap());
        Some(machines)
    }

    fn on(&self, namespace: usize, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/proc/{}/ns/net", self.namespaces[namespace].id()))
            .arg(program)
            .current_dir(self.folder.path());
        command
    }

    #[track_caller]
    fn shell(&self, namespace: usize, script: &str) {
        let output = self.on(namespace, "sh").args(["-ec", &format!("PATH=$PATH:/usr/sbin:/sbin; {script}")]).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn set_job(&self, sql: &str, replicas: usize) {
        let spec = json!({"replicas": replicas, "sql": {"inline": sql}, "storage": {"size": "1Gi", "copies": self.copies}});
        let job =
            json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "orders"}, "spec": spec});
        std::fs::write(self.path("job.yaml"), job.to_string()).unwrap();
    }

    /// Runs worker `ordinal` on `host`, with the disk of that name.
    fn start(&mut self, host: usize, ordinal: usize, disk: &str, join: usize) {
        let config = format!(
            "ordinal = {ordinal}\naddress = '10.0.0.1{host}'\njoin = '10.0.0.1{join}'\njob-directory = '.'\ntls-directory = 'tls'\n\
             work-directory = '{disk}'\nsecrets-directory = 'secrets'\nprevious-directory = 'previous'\ndrain-seconds = 120\n\
             share-delay = '3s'"
        );
        std::fs::write(self.path(&format!("worker-{host}.toml")), config).unwrap();

        let mut command = self.on(host, env!("CARGO_BIN_EXE_tiderace"));
        command.args(["serve", "--config", &format!("worker-{host}.toml")]).stdout(Stdio::null());
        self.workers[host] = Some(command.stderr(File::create(self.path(&format!("log-{host}"))).unwrap()).spawn().unwrap());
    }

    fn log(&self, host: usize) -> String {
        std::fs::read_to_string(self.path(&format!("log-{host}"))).unwrap_or_default()
    }

    #[track_caller]
    fn await_log(&self, host: usize, text: &str) {
        until(text, || holds(self.log(host).contains(text), host));
    }

    /// Waits until each of these hosts has a checkpoint with so many vnodes, or one more.
    #[track_caller]
    fn await_vnodes(&self, expected: &[(usize, u32)]) {
        for (host, vnodes) in expected {
            until("the vnodes", || {
                let output = self.on(*host, "curl").args(["-s", "--noproxy", "*", "http://127.0.0.1:8080/metrics"]).output();
                let page = String::from_utf8(output.unwrap().stdout).unwrap();
                let value = |name| page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u32>().ok()).unwrap_or(0);
                let found = value("tiderace_worker_vnodes");
                let checkpoints = value("tiderace_checkpoints_completed_total");
                holds((*vnodes..=vnodes + 1).contains(&found) && checkpoints > 0, (host, found, checkpoints))
            });
        }
    }

    /// Returns its exit code.
    fn end(&mut self, host: usize, with: Option<Signal>) -> Option<i32> {
        let mut worker = self.workers[host].take()?;
        if let Some(which) = with {
            signal(worker.id(), which);
        }
        worker.wait().unwrap().code()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for host in 0..self.workers.len() {
            self.end(host, Some(Signal::KILL));
            if std::thread::panicking() {
                println!("log of host {host}:\n{}", self.log(host));
            }
        }

        for holder in &mut self.namespaces {
            _ = holder.wait();
        }
    }
}

#[test]
fn hosts_join_by_one_address_and_keep_their_state_through_a_move_and_a_rescale() {
    let Some(mut machines) = Machines::new(4) else { return };
    let mut job = JoinJob::new(machines.folder.path());
    machines.set_job(&job.sql(), 3);
    machines.start(2, 2, "c", 1);
    machines.await_log(2, "waiting for the host in --join");
    machines.start(1, 1, "b", 0);
    machines.start(0, 0, "a", 0);
    job.make_progress();

    machines.start(3, 1, "d", 2);
    machines.await_log(3, "worker 1 already runs at 10.0.0.11");
    assert_eq!(machines.end(3, None), Some(3));
    job.make_progress();

    machines.end(1, Some(Signal::KILL));
    machines.start(3, 1, "b", 2);
    job.make_progress();

    // The third host stays until it has handed its state over.
    machines.set_job(&job.sql(), 2);
    for (host, ordinal, disk) in [(0, 0, "a"), (2, 2, "c"), (3, 1, "b")] {
        assert_eq!(machines.end(host, Some(Signal::TERM)), Some(0));
        machines.start(host, ordinal, disk, 0);
        if host == 0 {
            machines.await_log(0, "waiting for worker 1 at 10.0.0.13 to be started with the same job file");
        }
    }

    machines.await_log(0, "rescaled from");
    job.make_progress();
    assert_eq!(machines.end(2, Some(Signal::TERM)), Some(0));

    job.make_progress();
    job.await_all_rows();
    assert_eq!([0, 3].map(|host| machines.end(host, Some(Signal::TERM))), [Some(0); 2]);

    machines.set_job(&format!("SET 'checkpoint.directory' = 'elsewhere'; {}", job.sql()), 2);
    machines.start(0, 0, "a", 3);
    machines.start(3, 1, "b", 0);
    machines.await_log(0, "the job has had a checkpoint, but its checkpoint directory has none");
    job.assert_output_of_one_process();
}

#[test]
fn a_majority_shares_the_vnodes_of_a_lost_host_and_is_edited_without_it() {
    let Some(mut machines) = Machines::new(3) else { return };
    let mut job = JoinJob::new(machines.folder.path());
    machines.copies = 2;
    machines.set_job(&job.sql(), 3);

    for (host, disk) in ["a", "b", "c"].into_iter().enumerate() {
        machines.start(host, host, disk, (host + 1) % 3);
    }
    job.make_progress();
    machines.await_vnodes(&[(0, 85), (1, 85), (2, 85)]);

    machines.end(0, Some(Signal::KILL));
    machines.await_vnodes(&[(1, 128), (2, 128)]);
    job.make_progress();

    machines.set_job(&format!("SET 'engine.memory' = '300 MiB'; {}", job.sql()), 3);
    for (host, disk) in [(1, "b"), (2, "c")] {
        assert_eq!(machines.end(host, Some(Signal::TERM)), Some(0));
        machines.start(host, host, disk, 0);
    }
    machines.await_log(2, "resumed from checkpoint");
    job.make_progress();

    machines.start(0, 0, "empty", 1);
    machines.await_vnodes(&[(0, 85), (1, 85), (2, 85)]);
    job.make_progress();
    job.await_all_rows();
    job.assert_output_of_one_process();
}

//! Names what limits a job.
//!
//! All nodes share each core, and those near the sinks run first. A slow operator therefore takes its core's time without filling
//! any queue, so the rules look at where time goes rather than at back-pressure.

use serde::Serialize;

use crate::overview::{Node, Overview};
use crate::sample::Plan;

/// A core is saturated when it works for more than this share of its time.
const BUSY_SHARE: f64 = 0.85;
/// A core has time to spare below this share.
const SPARE_SHARE: f64 = 0.5;
/// "Most of the time".
const MOST: f32 = 0.5;
/// A source is behind if reading its backlog would take longer than this.
const BACKLOG_SECONDS: f32 = 30.0;

/// How CPU time limits a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CpuLimit {
    /// The index of the busiest core.
    pub core: usize,
    /// Whether another core has time to spare.
    pub is_skewed: bool,
}

impl CpuLimit {
    /// Takes the share of its time that each core works; `None` if no core is saturated.
    #[must_use]
    pub fn of(shares: &[f64]) -> Option<Self> {
        let (core, share) = shares.iter().enumerate().max_by(|a, b| a.1.total_cmp(b.1))?;
        (*share > BUSY_SHARE).then(|| Self { core, is_skewed: shares.iter().any(|share| *share < SPARE_SHARE) })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Health {
    Running,
    Limited,
    Waiting,
    Finished,
}

#[derive(Debug, Serialize)]
pub(crate) struct Diagnosis {
    pub health: Health,
    /// The index of the bottleneck.
    pub node: Option<usize>,
    pub text: String,
}

impl Diagnosis {
    pub fn new(plan: &Plan, job: &Overview) -> Self {
        if !job.nodes.is_empty() && job.nodes.iter().all(|node| node.ended) {
            return Self::of_job(Health::Finished, "All nodes have ended.".to_owned());
        }

        let limit = CpuLimit::of(&job.cores.iter().map(|core| core.busy).collect::<Vec<_>>());
        // A core that polls its disk is saturated without computing; on one that computes, waits end late and seem long.
        let computing = limit.filter(|limit| job.nodes.iter().map(|node| node.cores[limit.core].busy).sum::<f32>() > MOST);

        not_reporting(job)
            .or_else(|| outage(job))
            .or_else(|| busiest(plan, job, computing?))
            .or_else(|| waiting(plan, job))
            .or_else(|| coordinating(job))
            .or_else(|| busiest(plan, job, limit?))
            .or_else(|| held_back(job))
            .or_else(|| behind(plan, job))
            .unwrap_or_else(|| {
                Self::of_job(Health::Running, "Rows are processed as fast as the sources deliver them.".to_owned())
            })
    }

    fn of_job(health: Health, text: String) -> Self {
        Self { health, node: None, text }
    }

    fn of_node(node: usize, text: String) -> Self {
        Self { health: Health::Limited, node: Some(node), text }
    }
}

/// The node with the highest share, and that share.
fn highest(job: &Overview, share: impl Fn(&Node) -> f32) -> Option<(usize, f32)> {
    job.nodes.iter().map(share).enumerate().max_by(|a, b| a.1.total_cmp(&b.1))
}

fn outage(job: &Overview) -> Option<Diagnosis> {
    let (at, what) = job.nodes.iter().enumerate().find_map(|(at, node)| Some((at, node.waiting_for.as_ref()?)))?;
    Some(Diagnosis { health: Health::Waiting, node: Some(at), text: format!("It is waiting for {what}.") })
}

fn not_reporting(job: &Overview) -> Option<Diagnosis> {
    let worker = job.workers.iter().position(|worker| !worker.is_reporting).map(|at| format!("worker {at}"));
    let who = worker.or_else(|| job.cores.iter().find(|core| core.is_stalled).map(|core| format!("core {}", core.id)))?;
    Some(Diagnosis::of_job(Health::Waiting, format!("The job is waiting for {who} to report.")))
}

/// Comes after the rules for nodes, because a slow node also holds up checkpoints.
fn coordinating(job: &Overview) -> Option<Diagnosis> {
    let what = job.workers.iter().find_map(|worker| worker.waiting_for.as_ref())?;
    Some(Diagnosis::of_job(Health::Waiting, format!("The job is waiting for {what}.")))
}

fn busiest(plan: &Plan, job: &Overview, limit: CpuLimit) -> Option<Diagnosis> {
    let saturated = job.cores.iter().enumerate().filter(|(_, core)| core.busy > BUSY_SHARE);
    let of_each = saturated.filter_map(|(index, core)| Some((core.id, highest(job, |node| node.cores[index].busy)?)));
    let (core, (at, share)) = of_each.max_by(|(_, a), (_, b)| a.1.total_cmp(&b.1))?;
    let advice = if plan.nodes[at].inputs.iter().any(|edge| edge.exchange == "single core") {
        "This step runs on one core: group by a key to spread it."
    } else if limit.is_skewed {
        "Other cores have time to spare: look for a hot key or too few splits."
    } else {
        "Add cores or simplify this step."
    };

    let percent = share * 100.0;
    Some(Diagnosis::of_node(at, format!("It takes {percent:.0} % of core {core}, which is fully loaded. {advice}")))
}

fn waiting(plan: &Plan, job: &Overview) -> Option<Diagnosis> {
    let (at, share) = highest(job, |node| node.load.waiting).filter(|(_, share)| *share > MOST)?;
    let what = match &plan.nodes[at] {
        node if node.is_sink() => "its target to accept rows",
        node if node.kind.contains("Lookup") => "its lookup table",
        node if node.kind.contains("Materialize") => "state on disk, or for its served copy to be updated",
        _ => "state on disk. Give the job more memory",
    };
    Some(Diagnosis::of_node(at, format!("It spends {:.0} % of its time waiting for {what}.", share * 100.0)))
}

/// Back-pressure that no node accounts for.
fn held_back(job: &Overview) -> Option<Diagnosis> {
    highest(job, |node| node.load.blocked).filter(|(_, share)| *share > MOST)?;
    let text =
        "Rows are held back although no node is overloaded. Check the duration of checkpoints, and the network between workers.";
    Some(Diagnosis::of_job(Health::Limited, text.to_owned()))
}

fn behind(plan: &Plan, job: &Overview) -> Option<Diagnosis> {
    job.nodes.iter().enumerate().filter(|(at, node)| plan.nodes[*at].is_source() && node.load.rate_in > 0.0).find_map(
        |(at, node)| {
            let backlog = node.backlog.filter(|records| *records as f32 > node.load.rate_in * BACKLOG_SECONDS)?;
            Some(Diagnosis::of_node(
                at,
                format!("It has {backlog} records left to read, while the rest of the job has time to spare."),
            ))
        },
    )
}

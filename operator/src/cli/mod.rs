//! The commands of `tiderace-operator`.

pub mod check;
pub mod run;

use std::io::{Read, Write};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use tiderace_crds::v1alpha1::Manifest;

use crate::args::{Command, RenderArgs};
use crate::cluster::rbac;
use crate::controller::render::job_labels::JobLabels;
use crate::controller::render::{RENDERER_VERSION, Scale, TemplateInput};
use crate::model::names;

/// Runs the command line of `tiderace-operator`.
pub fn main_with_arguments() -> ExitCode {
    let (cli, defaults) = crate::args::parse(std::env::args_os()).unwrap_or_else(|error| error.exit());
    let result = match cli.command {
        Command::Run(args) => tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .worker_threads(2)
            .build()
            .context("cannot start the async runtime")
            .and_then(|runtime| runtime.block_on(run::run_with(*args, defaults))),
        Command::Check(args) => tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start the async runtime")
            .and_then(|runtime| runtime.block_on(check::check(&args)))
            .map(|problems| {
                for problem in &problems {
                    eprintln!("{problem}");
                }
                problems.is_empty()
            }),
        Command::Render(args) => render(&args).map(|()| true),
        Command::Rbac => print_yaml([&rbac::all()]).map(|()| true),
        Command::Crds => print_yaml(tiderace_crds::definitions().iter()).map(|()| true),
    };

    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn print_yaml<'a, T: serde::Serialize + 'a>(documents: impl IntoIterator<Item = &'a T>) -> Result<()> {
    let mut text = String::new();
    for document in documents {
        text.push_str("---\n");
        text.push_str(&serde_saphyr::to_string(document)?);
    }
    std::io::stdout().write_all(text.as_bytes()).context("stdout")
}

fn render(args: &RenderArgs) -> Result<()> {
    let mut text = String::new();
    if args.job.as_os_str() == "-" {
        std::io::stdin().lock().take(tiderace_crds::MANIFEST_BYTES_MAX as u64 + 1).read_to_string(&mut text).context("stdin")?;
    } else {
        text = std::fs::read_to_string(&args.job).with_context(|| args.job.display().to_string())?;
    }

    let mut manifest = Manifest::parse(&text)?;
    manifest.job.spec.replicas = crate::controller::autoscale::size(&manifest.job.spec, &Default::default());

    let spec = &manifest.job.spec;
    let statements = match (&spec.sql.inline, &args.sql) {
        (Some(inline), _) => inline.clone(),
        (None, Some(path)) => std::fs::read_to_string(path).with_context(|| path.display().to_string())?,
        (None, None) => bail!("the job reads its statements from a ConfigMap: pass them with --sql FILE"),
    };

    let included: Option<Vec<_>> = manifest.included.iter().cloned().collect();
    let included =
        included.context("the job has spec.sql.include: add those ConfigMaps to the file, as further YAML documents")?;
    let statements = tiderace_crds::include::join(spec.sql_include.iter().zip(included), &statements);
    let job = manifest.job.metadata.name.clone().unwrap_or_default();
    let namespace = manifest.job.metadata.namespace.clone().unwrap_or_else(|| "default".to_owned());
    let revision = names::revision(&job, spec, &statements);
    let image = spec.image.clone().unwrap_or_else(|| args.default_image.clone());

    let labels = manifest.job.metadata.labels.clone().unwrap_or_default();
    let input = TemplateInput {
        job: &job,
        namespace: &namespace,
        uid: "00000000-0000-0000-0000-000000000000",
        labels: JobLabels::new(&labels, &image),
        spec,
        statements: &statements,
        revision: &revision,
        image: &image,
        image_pull_policy: None,
        operator_namespace: &args.operator_namespace,
        otlp_endpoint: None,
        image_pull_secrets: &[],
        pod_monitor_labels: &std::collections::BTreeMap::new(),
        architecture: None,
    };

    let mut all = input.settings(spec);
    all.push(input.config_map()?);
    all.push(input.check_job());

    all.push(input.stateful_set(Scale {
        epoch: 1,
        replicas: input.spec.replicas,
        claim_size: None,
        renderer_version: RENDERER_VERSION,
    }));

    print_yaml(&all)
}

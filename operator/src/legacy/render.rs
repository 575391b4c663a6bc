//! The released functions that take a spec.

use std::collections::BTreeMap;

use serde_json::Value;
use tiderace_crds::{DesiredState, JobSpec, StreamingJobSpec};

use crate::controller::render::job_labels::JobLabels;
use crate::controller::render::{self as new, CheckSize, RenderError, Scale};
use crate::model::names;

/// Declares [`TemplateInput`], whose methods convert its spec and call those of today's type.
macro_rules! template_input {
    ({ $($field:ident: $type:ty,)* } $(fn $method:ident($($argument:ident: $argument_type:ty),*) -> $result:ty;)*) => {
        #[derive(Clone, Copy, Debug)]
        pub struct TemplateInput<'a> { $(pub $field: $type,)* pub spec: &'a StreamingJobSpec }

        impl TemplateInput<'_> {
            fn with<T>(&self, render: impl FnOnce(new::TemplateInput<'_>) -> T) -> T {
                render(new::TemplateInput { $($field: self.$field,)* architecture: None, spec: &self.spec.clone().into() })
            }

            $(pub fn $method(&self, $($argument: $argument_type),*) -> $result {
                self.with(|input| input.$method($($argument),*))
            })*
        }
    };
}

template_input! {
    {
        job: &'a str, namespace: &'a str, uid: &'a str, labels: JobLabels<'a>, statements: &'a str, revision: &'a str,
        image: &'a str, image_pull_policy: Option<&'a str>, operator_namespace: &'a str, otlp_endpoint: Option<&'a str>,
        image_pull_secrets: &'a [String], pod_monitor_labels: &'a BTreeMap<String, String>,
    }
    fn config_map() -> Result<Value, RenderError>;
    fn stateful_set(scale: Scale<'_>) -> Value;
    fn pod() -> Value;
    fn check_pod(size: CheckSize) -> Value;
    fn set_for_dry_run() -> Value;
    fn check_job() -> Value;
    fn check_job_of(size: CheckSize) -> Value;
    fn secret(name: &str, kind: &str, data: &BTreeMap<&str, String>) -> Value;
}

impl TemplateInput<'_> {
    pub fn settings(&self, wanted: &JobSpec) -> Vec<Value> {
        self.with(|input| input.settings(&wanted.clone().into()))
    }
}

pub fn is_wanted(spec: &StreamingJobSpec) -> bool {
    spec.state == DesiredState::Running
}

pub fn authority_secret(job: &str) -> String {
    names::ca_secret(job)
}

pub fn worker_spec(spec: &StreamingJobSpec) -> StreamingJobSpec {
    names::worker_spec(&spec.clone().into()).into()
}

pub fn revision(job: &str, spec: &StreamingJobSpec, statements: &str) -> String {
    names::revision(job, &spec.clone().into(), statements)
}

pub fn equal_revisions(job: &str, spec: &StreamingJobSpec, statements: &str) -> Vec<String> {
    names::equal_revisions(job, &spec.clone().into(), statements)
}

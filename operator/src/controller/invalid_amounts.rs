//! Lets a running job be tended although its manifest has an amount that the schema admits but that means nothing, as `0` bytes.

use kube::ResourceExt;
use kube::api::DynamicObject;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tiderace_crds::v1alpha1::{Cores, CpuAmount, MemorySize, StreamingJobStatus};

use crate::controller::context::Context;
use crate::controller::execute::ExecuteError;
use crate::controller::job_status::read_status;
use crate::controller::reconcile::job_of;
use crate::model::{Job, Reason, names};

/// Says why a value is no amount of some type.
type Check = fn(&Value) -> Option<String>;

/// Every amount of a spec that is written as text.
const AMOUNTS: [(&str, Check); 7] = [
    ("/resources/cpu", error::<Cores>),
    ("/resources/cpuRequest", error::<CpuAmount>),
    ("/resources/memory", error::<MemorySize>),
    ("/resources/ephemeralStorage", error::<MemorySize>),
    ("/storage/size", error::<MemorySize>),
    ("/serving/memory", error::<MemorySize>),
    ("/serving/resources/memory", error::<MemorySize>),
];

fn error<T: DeserializeOwned>(value: &Value) -> Option<String> {
    Option::<T>::deserialize(value).err().map(|error| error.to_string())
}

impl Context {
    /// The job with the amounts that it runs with in place of its invalid ones, and why its manifest is refused. `None` if it has
    /// never run, or if something else is wrong too.
    pub(crate) async fn with_running_amounts(
        &self,
        object: &DynamicObject,
    ) -> Result<Option<(Job, StreamingJobStatus, Reason)>, kube::Error> {
        let invalid = AMOUNTS.iter().filter_map(|(path, check)| Some((*path, check(object.data["spec"].pointer(path)?)?)));
        let invalid = Vec::from_iter(invalid);
        let Some(deployed) = read_status(object).deployed.filter(|_| !invalid.is_empty()) else { return Ok(None) };
        let Some(running) = self.running_amounts(object, &deployed.revision).await? else { return Ok(None) };

        let mut mended = object.clone();
        let mut errors = Vec::new();
        for (path, error) in invalid {
            errors.push(format!("spec{} {error}", path.replace('/', ".")));
            if let Some(amount) = mended.data["spec"].pointer_mut(path) {
                *amount = running.pointer(path).cloned().unwrap_or_default();
            }
        }

        let refusal = Reason::new("InvalidSpec", errors.join("; "));
        Ok(job_of(&mended).ok().map(|(job, status)| (job, status, refusal)))
    }

    /// The spec of `revision`, with the sizes of the volumes and the readers, which are no part of it.
    async fn running_amounts(&self, object: &DynamicObject, revision: &str) -> Result<Option<Value>, kube::Error> {
        let namespace = object.namespace().unwrap_or_default();
        let mut running = match self.read_stored(&namespace, revision).await {
            Ok((spec, _)) => json!(spec),
            Err(ExecuteError::Kube { error, .. }) => return Err(*error),
            Err(_) => return Ok(None),
        };

        let sets = self.api("apps/v1", "StatefulSet", &namespace);
        if let Some(workers) = sets.get_opt(&object.name_any()).await? {
            running["storage"]["size"] =
                workers.data["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"].clone();
        }
        if let Some(readers) = sets.get_opt(&names::readers(&object.name_any())).await? {
            running["serving"]["resources"] =
                readers.data["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"].clone();
        }

        Ok(Some(running))
    }
}

//! The clients of a table, one for each bucket, and the credentials that a catalog vends for them.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use object_store::aws::AwsCredential;
use tiderace_base::error::Result;
use tiderace_connect::s3::{Access, Client, Config, Location, Retries, Service};

/// How many clients are kept. Nearly every table is in one bucket.
const CLIENTS_MAX: usize = 16;

/// A catalog's configuration of a table; keys that are no storage options are ignored.
pub type VendedOptions = Arc<BTreeMap<String, String>>;
/// Returns the current [`VendedOptions`]. It is called before each request, so it must cache them; it may block to renew them.
pub type CredentialSource = Arc<dyn Fn() -> Result<VendedOptions> + Send + Sync>;

pub(super) struct Buckets {
    pub retries: Arc<Retries>,
    config: Config,
    source: Arc<OnceLock<CredentialSource>>,
    clients: Mutex<HashMap<(Service, String), Arc<Client>>>,
    /// Only provides credentials, so its bucket is never asked for.
    signer: Arc<Client>,
}

impl Buckets {
    pub fn new(config: Config, access: Access) -> Self {
        let retries = Arc::new(Retries::new(access));
        let signer = Client::sharing(whole(Service::S3, "catalog"), config.clone(), retries.clone(), None);
        Self { retries, config, source: Arc::default(), clients: Mutex::default(), signer }
    }

    /// Only the first call counts.
    pub fn set_source(&self, source: CredentialSource) {
        self.source.get_or_init(|| source);
    }

    pub fn own_credential(&self) -> Result<Arc<AwsCredential>> {
        Ok(self.signer.credential()?)
    }

    pub fn client(&self, service: Service, bucket: &str) -> Arc<Client> {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if clients.len() >= CLIENTS_MAX {
            clients.retain(|(_, name), _| name == bucket);
        }

        let connect = || {
            let source = self.source.clone();
            let vended = move || source.get().map_or_else(|| Ok(Arc::default()), |source| source());
            Client::sharing(whole(service, bucket), self.config.clone(), self.retries.clone(), Some(Box::new(vended)))
        };
        clients.entry((service, bucket.to_owned())).or_insert_with(connect).clone()
    }
}

fn whole(service: Service, bucket: &str) -> Location {
    Location { service, bucket: bucket.to_owned(), key: String::new() }
}

impl fmt::Debug for Buckets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Buckets").finish_non_exhaustive()
    }
}

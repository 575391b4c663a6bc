//! Clients of Azure Blob Storage and Data Lake Storage. Both are reached through the Blob API.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::azure::{AzureAuthorizer, AzureConfigKey as Key, MicrosoftAzure, MicrosoftAzureBuilder as Builder};
use object_store::client::{HttpClient, HttpConnector as _};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt as _, Result};
use reqwest::Url;

use super::adapter::{Adapter, Backend, delete_each, delete_request};
use super::connector::{self, Connector};
use super::failure::other;
use super::{Service, Setup, SetupError, Store};

/// The option for another server.
pub const ENDPOINT: &str = "adls.endpoint";
/// The option for the storage account's key.
pub const ACCESS_KEY: &str = "adls.access-key";
/// The option for a shared access signature.
pub const SAS_TOKEN: &str = "adls.sas-token";
/// The option for a public container.
pub const ANONYMOUS: &str = "adls.anonymous";

/// A table's metadata can name any URL, so a path alone never sends credentials to a host outside of these.
const DOMAINS: [&str; 3] = ["core.windows.net", "core.usgovcloudapi.net", "core.chinacloudapi.cn"];

/// `CONTAINER@ACCOUNT.dfs.DOMAIN`
pub(super) struct Address<'a> {
    container: &'a str,
    account: &'a str,
    domain: &'a str,
}

impl<'a> Address<'a> {
    pub fn parse(bucket: &'a str) -> Result<Self, &'static str> {
        let is_name = |name: &str| !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let (container, host) = bucket.split_once('@').unwrap_or_default();
        let (account, domain) = host.split_once(".dfs.").or_else(|| host.split_once(".blob.")).unwrap_or_default();
        (is_name(container) && is_name(account) && DOMAINS.contains(&domain))
            .then_some(Self { container, account, domain })
            .ok_or("must be abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PATH, with both names in lower case")
    }
}

/// The client of `CONTAINER@ACCOUNT.dfs.core.windows.net`. Sends no request.
pub fn connect(bucket: &str, setup: &Setup) -> Result<Arc<dyn Store>, SetupError> {
    let Address { container, account, domain } =
        Address::parse(bucket).map_err(|reason| SetupError::Invalid(format!("the URL {reason}")))?;
    let endpoint = setup.endpoint(Service::Azure, "https")?.unwrap_or_else(|| format!("https://{account}.blob.{domain}"));
    let url = Url::parse(&format!("{endpoint}/{container}")).map_err(|error| SetupError::Invalid(error.to_string()))?;
    let options = connector::options().with_allow_http(url.scheme() == "http");
    let http = Connector.connect(&options).map_err(|error| SetupError::Invalid(error.to_string()))?;
    let builder = Builder::new().with_account(account).with_container_name(container).with_endpoint(endpoint);
    let builder = builder.with_retry(setup.retry.clone()).with_client_options(options).with_http_connector(Connector);

    // The library's message may quote the key.
    let invalid = |_| SetupError::Invalid("an Azure access key must be Base64, and a SAS token a URL's query".to_owned());
    let client = with_login(builder, setup)?.build().map_err(invalid)?;
    Ok(Adapter::of(Container { client, http, url, account: account.to_owned() }))
}

/// Always sets one, so that the library never falls back to instance metadata.
fn with_login(mut builder: Builder, setup: &Setup) -> Result<Builder, SetupError> {
    if setup.is_on(ANONYMOUS) {
        return Ok(builder.with_skip_signature(true).with_sas_authorization(Vec::new()));
    }

    let first = |logins: &[(Key, Option<&str>)]| logins.iter().find_map(|(key, value)| Some((*key, (*value)?.to_owned())));
    if let Some((key, value)) = first(&[
        (Key::AccessKey, setup.option(ACCESS_KEY)),
        (Key::SasKey, setup.option(SAS_TOKEN)),
        (Key::AccessKey, setup.variable("AZURE_STORAGE_ACCOUNT_KEY")),
        (Key::SasKey, setup.variable("AZURE_STORAGE_SAS_TOKEN")),
    ]) {
        return Ok(builder.with_config(key, value));
    }

    let client_id = setup.variable("AZURE_CLIENT_ID");
    if let Some(id) = client_id {
        builder = builder.with_client_id(id);
    }

    let Some((key, value)) = first(&[
        (Key::ClientSecret, setup.variable("AZURE_CLIENT_SECRET")),
        (Key::FederatedTokenFile, setup.variable("AZURE_FEDERATED_TOKEN_FILE")),
    ]) else {
        return Ok(builder.with_msi_endpoint(setup.url("IDENTITY_ENDPOINT", "http")?.ok_or(SetupError::NoCredentials("Azure"))?));
    };

    let tenant = client_id.and(setup.variable("AZURE_TENANT_ID")).ok_or_else(|| {
        let message = "AZURE_CLIENT_ID or AZURE_TENANT_ID is missing; on AKS, annotate the service account with \
                       azure.workload.identity/client-id";
        SetupError::Invalid(message.to_owned())
    })?;

    if let Some(authority) = setup.url("AZURE_AUTHORITY_HOST", "https")? {
        builder = builder.with_authority_host(authority);
    }

    Ok(builder.with_tenant_id(tenant).with_config(key, value))
}

struct Container {
    client: MicrosoftAzure,
    http: HttpClient,
    url: Url,
    account: String,
}

#[async_trait]
impl Backend for Container {
    type Client = MicrosoftAzure;

    fn client(&self) -> &MicrosoftAzure {
        &self.client
    }

    /// The library's batches are addressed to the whole container, while a catalog's token may cover only the table's folder.
    async fn delete(&self, paths: Vec<Path>) -> Result<Vec<Result<Path>>> {
        let credential = self.client.credentials().get_credential().await?;
        let mut requests = Vec::new();
        for path in &paths {
            let mut url = self.url.clone();
            url.path_segments_mut().map_err(|()| other("the endpoint is not a URL"))?.extend(path.parts());
            let mut request = delete_request(&url)?;
            AzureAuthorizer::new(&credential, &self.account).authorize(&mut request);
            requests.push(request);
        }

        Ok(delete_each(&self.http, paths, requests).await)
    }

    /// The library drops the blob whose name is the prefix itself.
    async fn list_page(&self, prefix: Option<&str>, options: PaginatedListOptions) -> Result<PaginatedListResult> {
        let is_first = options.page_token.is_none() && options.offset.is_none();
        let mut page = self.client.list_paginated(prefix, options).await?;
        if let Some(Ok(path)) = prefix.filter(|prefix| is_first && !prefix.ends_with('/')).map(Path::parse) {
            match self.client.head(&path).await {
                Err(Error::NotFound { .. }) => {}
                found => page.result.objects.insert(0, found?),
            }
        }

        Ok(page)
    }
}

/// The library's client would show its credentials.
impl fmt::Debug for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Container({})", self.url)
    }
}

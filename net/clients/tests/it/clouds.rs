//! Logins to Google Cloud and Azure, and servers that lack a request, against a mock on loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use object_store::{ObjectStoreExt as _, RetryConfig};
use serde_json::json;
use tiderace_clients::oauth::{self, Tokens};
use tiderace_clients::objects::s3::{ALLOW_HTTP, Builder, Key};
use tiderace_clients::objects::{Failure, Kind, Setup, SetupError, Store, azure, gcs};

const CONTAINER: &str = "box@shop.dfs.core.windows.net";
const DELETED: (u16, &str) = (202, "");
const EXPIRED: (u16, &str) = (200, r#"{"access_token": "first", "expires_in": 0}"#);
const LASTING: (u16, &str) = (200, r#"{"access_token": "second", "expires_in": 3600, "expires_on": "9000000000"}"#);

/// Plays both the store and the issuer of tokens.
struct Mock {
    url: String,
    requests: Receiver<String>,
}

impl Mock {
    fn answering(answers: &'static [(u16, &str)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (sender, requests) = channel();
        let url = format!("http://{}", listener.local_addr().unwrap());

        std::thread::spawn(move || {
            for (status, body) in answers {
                let mut socket = BufReader::new(listener.accept().unwrap().0);
                let mut request = String::new();
                while socket.read_line(&mut request).unwrap() > "\r\n".len() {}
                let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                socket.by_ref().take(length.unwrap_or(0)).read_to_string(&mut request).unwrap();
                sender.send(request).unwrap();
                let code = body.strip_prefix("x-ms-error-code: ").map(|_| format!("{body}\r\n")).unwrap_or_default();
                let length = body.len();
                let response =
                    format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{code}content-length: {length}\r\n\r\n{body}");
                socket.get_mut().write_all(response.as_bytes()).unwrap();
            }
        });

        Self { url, requests }
    }

    /// These are the only variables.
    fn setup(&self, variables: &[(&str, &str)]) -> Setup {
        let mut setup = Setup::new([gcs::ENDPOINT, azure::ENDPOINT].map(|name| (name, self.url.clone())).into(), no_retries());
        setup.environment = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        setup.environment.insert("AZURE_AUTHORITY_HOST".to_owned(), format!("{}/", self.url));
        setup
    }

    /// Deletes an object, which must take exactly these requests. Each is given by texts that it contains.
    async fn assert_requests(&self, store: &Arc<dyn Store>, expected: &[&[&str]]) {
        store.delete(&"a b".into()).await.unwrap();
        let requests = Vec::from_iter(self.requests.try_iter());
        let fits = |(request, texts): (&String, &&[&str])| texts.iter().all(|text| request.contains(text));
        assert!(requests.len() == expected.len() && requests.iter().zip(expected).all(fits), "{requests:#?}");
    }
}

fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

async fn failure(store: &Arc<dyn Store>) -> Failure {
    Failure::from(&store.head(&"a".into()).await.unwrap_err())
}

#[tokio::test]
async fn gke_tokens_are_cached_and_renewed_and_a_refusal_is_no_missing_object() {
    let mock = Mock::answering(&[EXPIRED, DELETED, LASTING, DELETED, DELETED, (404, ""), (503, "")]);
    let connect = || gcs::connect("box", &mock.setup(&[("GCE_METADATA_HOST", &mock.url["http://".len()..])])).unwrap();
    let store = connect();
    let login = ["GET /computeMetadata/v1/instance/service-accounts/default/token", "metadata-flavor: Google"];
    mock.assert_requests(&store, &[&login, &["DELETE /box/a%20b", "Bearer first"]]).await;
    mock.assert_requests(&store, &[&login, &["Bearer second"]]).await;
    mock.assert_requests(&store, &[&["Bearer second"]]).await;

    for kind in [Kind::Denied, Kind::Transient] {
        assert_eq!(failure(&connect()).await.kind, kind);
    }
}

#[tokio::test]
async fn a_service_account_key_signs_its_own_token() {
    let pem = String::from_utf8(Command::new("openssl").args(["genrsa", "2048"]).output().unwrap().stdout).unwrap();
    let key = json!({"type": "service_account", "private_key": pem, "private_key_id": "1", "client_email": "job@localhost"});
    let mock = Mock::answering(&[DELETED, DELETED]);
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write!(file, "{key}").unwrap();

    let mut inline = mock.setup(&[]);
    inline.options.insert(gcs::CREDENTIALS, key.to_string());
    for setup in [inline, mock.setup(&[("GOOGLE_APPLICATION_CREDENTIALS", file.path().to_str().unwrap())])] {
        mock.assert_requests(&gcs::connect("box", &setup).unwrap(), &[&["Bearer eyJ"]]).await;
    }
}

#[tokio::test]
async fn aks_exchanges_the_pods_current_token() {
    const REFUSED: (u16, &str) = (400, r#"{"error_description":"AADSTS700213: no identity for pod-2"}"#);

    let mock = Mock::answering(&[EXPIRED, DELETED, LASTING, DELETED, REFUSED]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let token_file = ("AZURE_FEDERATED_TOKEN_FILE", file.path().to_str().unwrap());
    let setup = mock.setup(&[("AZURE_CLIENT_ID", "app"), ("AZURE_TENANT_ID", "tenant"), token_file]);
    let store = azure::connect(CONTAINER, &setup).unwrap();
    for (assertion, bearer) in [("pod-1", "Bearer first"), ("pod-2", "Bearer second")] {
        std::fs::write(&file, assertion).unwrap();
        let login = ["POST /tenant/oauth2/v2.0/token", "client_id=app", assertion];
        mock.assert_requests(&store, &[&login, &["DELETE /box/a%20b", bearer]]).await;
    }

    let refused = failure(&azure::connect(CONTAINER, &setup).unwrap()).await;
    assert_eq!((refused.kind, refused.code.as_deref(), &*refused.cause), (Kind::Denied, Some("AADSTS700213"), ""));
}

#[tokio::test]
async fn azure_takes_a_client_secret_or_a_managed_identity() {
    let mock = Mock::answering(&[LASTING, DELETED, LASTING, DELETED]);
    let identity = format!("{}/identity", mock.url);
    for (variable, login) in
        [(("AZURE_CLIENT_SECRET", "s"), "client_secret=s"), (("IDENTITY_ENDPOINT", &identity), "GET /identity?")]
    {
        let store =
            azure::connect(CONTAINER, &mock.setup(&[("AZURE_CLIENT_ID", "app"), ("AZURE_TENANT_ID", "tenant"), variable]));
        mock.assert_requests(&store.unwrap(), &[&[login, "client_id=app"], &["Bearer second"]]).await;
    }
}

#[test]
fn an_incomplete_login_gives_no_client() {
    let mock = Mock::answering(&[]);
    assert!(matches!(gcs::connect("box", &mock.setup(&[])), Err(SetupError::NoCredentials(_))));
    for name in ["AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET", "AZURE_FEDERATED_TOKEN_FILE", "AZURE_STORAGE_ACCOUNT_KEY"] {
        assert!(!azure::connect(CONTAINER, &mock.setup(&[(name, "hunter2!")])).unwrap_err().to_string().contains("hunter2"));
    }
}

#[tokio::test]
async fn s3_without_bulk_deletes_gets_single_ones() {
    let mock = Mock::answering(&[(501, "<Code>NotImplemented</Code>"), DELETED, (404, ""), (503, "")]);
    let keys = [Key::Bucket, Key::Region, Key::AccessKeyId, Key::SecretAccessKey];
    let builder = keys.into_iter().fold(Builder::new(no_retries()), |builder, key| builder.with(key, "box"));
    let store = builder.with(Key::Endpoint, &mock.url).with(ALLOW_HTTP, "true").build().unwrap();
    mock.assert_requests(&store, &[&["POST /box?delete"], &["DELETE /box/a%20b?"]]).await;
    mock.assert_requests(&store, &[&["DELETE"]]).await;
    assert_eq!(Failure::from(&store.delete(&"a".into()).await.unwrap_err()).kind, Kind::Transient);
}

#[tokio::test]
async fn cloud_storage_is_asked_not_to_decompress_an_object() {
    let mock = Mock::answering(&[(404, "")]);
    let mut setup = mock.setup(&[]);
    setup.options.insert(gcs::TOKEN, "token".to_owned());
    gcs::connect("box", &setup).unwrap().get_range(&"a.gz".into(), 0..9).await.unwrap_err();
    assert!(mock.requests.recv().unwrap().contains("accept-encoding: gzip"));
}

#[tokio::test]
async fn a_delete_that_azure_refuses_for_good_is_no_outage() {
    let mock = Mock::answering(&[(409, "x-ms-error-code: SnapshotsPresent"), (409, "x-ms-error-code: PendingCopyOperation")]);
    let store = azure::connect(CONTAINER, &mock.setup(&[("AZURE_STORAGE_ACCOUNT_KEY", "a2V5")])).unwrap();
    for (kind, code) in [(Kind::Other, "SnapshotsPresent"), (Kind::Transient, "PendingCopyOperation")] {
        let refused = Failure::from(&store.delete(&"a".into()).await.unwrap_err());
        assert_eq!((refused.kind, refused.code.as_deref()), (kind, Some(code)));
    }
}

#[tokio::test]
async fn a_lifetime_may_be_a_string_and_only_the_current_token_can_be_rejected() {
    const AS_TEXT: (u16, &str) = (200, r#"{"access_token": "first", "expires_in": "0"}"#);

    let mock = Mock::answering(&[AS_TEXT, LASTING, (503, "")]);
    let client = tiderace_clients::http::builder(Duration::from_secs(60)).no_proxy().build().unwrap();
    let tokens = Tokens::default();
    let get = async || tokens.get(|| Ok(client.post(&mock.url))).await;
    assert_eq!([get().await.unwrap(), get().await.unwrap()], ["first", "second"]);

    tokens.reject("first");
    assert_eq!(get().await.unwrap(), "second");
    tokens.reject("second");
    assert!(matches!(get().await, Err(oauth::Failure::Answered(answer)) if answer.is_transient()));
}

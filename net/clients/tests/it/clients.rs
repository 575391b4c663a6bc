//! The clients, against mock servers on loopback.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures::executor::block_on;
use object_store::{ClientConfigKey, RetryConfig};
use tiderace_clients::objects::s3::{ALLOW_HTTP, Builder, Key};
use tiderace_clients::objects::{Failure, Kind};
use tiderace_clients::{Runtime, http};

/// Answers one request. Returns the URL, and the lines of the request's head.
fn serve(status: &str, body: &str) -> (String, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let served = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        let head: Vec<_> = BufReader::new(&socket).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        socket.write_all(response.as_bytes()).unwrap();
        head
    });
    (url, served)
}

fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    let runtime = Runtime::new("test");
    block_on(runtime.spawn(work).unwrap()).unwrap()
}

fn s3(endpoint: &str) -> Builder {
    let builder = Builder::new(RetryConfig { max_retries: 0, ..RetryConfig::default() }).with(Key::Bucket, "bucket");
    let builder = builder.with(Key::Endpoint, endpoint).with(ALLOW_HTTP, "true").with(Key::Region, "us-east-1");
    builder.with(Key::AccessKeyId, "id").with(Key::SecretAccessKey, "secret")
}

fn list(builder: Builder) -> Failure {
    let store = builder.build().unwrap();
    Failure::from(&run(async move { store.list_with_delimiter(None).await }).unwrap_err())
}

#[test]
fn a_failure_is_known_by_its_code_and_never_quotes_the_response() {
    for (status, code, kind) in [
        (400, "KMS.ThrottlingException", Kind::Transient),
        (400, "IncompleteBody", Kind::Transient),
        (403, "RequestTimeTooSkewed", Kind::Transient),
        (503, "ServiceUnavailable", Kind::Transient),
        (400, "InvalidArgument", Kind::Other),
        (403, "AccessDenied", Kind::Denied),
        (404, "NoSuchBucket", Kind::NoBucket),
    ] {
        let failure = list(s3(&serve(&format!("{status} Error"), &format!("<Code>{code}</Code>the-token")).0));
        assert_eq!((failure.kind, failure.status), (kind, Some(status)), "{code}");
        assert!(!format!("{failure:?}").contains("the-token"));
    }
}

#[test]
fn s3_uses_our_connector_unless_it_would_ignore_a_setting() {
    for agent in [None, Some("custom")] {
        let (url, served) = serve("403 Forbidden", "");
        list(agent.map_or_else(|| s3(&url), |agent| s3(&url).with(Key::Client(ClientConfigKey::UserAgent), agent)));
        assert!(served.join().unwrap().contains(&format!("user-agent: {}", agent.unwrap_or("tiderace"))));
    }
    assert_eq!(list(s3(&serve("403 Forbidden", "").0).with(ALLOW_HTTP, "false")).status, None);
}

#[test]
fn s3_over_https_trusts_the_named_cas_also_after_a_byte_order_mark() {
    const ENDPOINT: &str = "TEST_ENDPOINT";

    if let Ok(endpoint) = std::env::var(ENDPOINT) {
        println!("{:?}", list(s3(&endpoint).with(ALLOW_HTTP, "false")));
        return;
    }

    let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap());
    let config = tiderace_tls::https_server(None, own.cert.pem().as_bytes(), own.signing_key.serialize_pem().as_bytes()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("https://localhost:{}", listener.local_addr().unwrap().port());

    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let mut tls = rustls::StreamOwned::new(rustls::ServerConnection::new(config.clone()).unwrap(), socket.unwrap());
            if BufReader::new(&mut tls).lines().map_while(Result::ok).any(|line| line.is_empty()) {
                tls.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n").unwrap();
            }
        }
    });

    for (ca, expected) in [(format!("\u{feff}{}", own.cert.pem()), "status: Some(403)"), (other.cert.pem(), "certificate")] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, ca).unwrap();
        // A process of its own, for its environment.
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["s3_over_https", "--nocapture"]).env_clear().env(ENDPOINT, &endpoint).env("SSL_CERT_FILE", file.path());
        let printed = String::from_utf8(child.output().unwrap().stdout).unwrap();
        assert!(printed.contains(expected), "{printed}");
    }
}

#[test]
fn http_follows_no_redirect_and_limits_the_body() {
    for (bytes_max, expected) in [(4, Some(b"body".to_vec())), (3, None)] {
        let (url, _) = serve("302 Found\r\nlocation: /elsewhere", "body");
        let client = http::builder(Duration::from_secs(60)).no_proxy().build().unwrap();
        let body = run(async move {
            let mut response = client.get(url).send().await.unwrap();
            http::read_body(&mut response, bytes_max).await.unwrap()
        });
        assert_eq!(body, expected);
    }
}

#[test]
fn a_runtime_ends_with_its_last_owner_even_if_that_is_its_own_task() {
    let runtime = Arc::new(Runtime::new("test"));
    let (sender, receiver) = tokio::sync::oneshot::channel::<Arc<Runtime>>();
    let endless = runtime.spawn(std::future::pending::<()>()).unwrap();
    let last_owner = runtime.spawn(async move { drop(receiver.await) }).unwrap();
    sender.send(runtime).unwrap();
    block_on(last_owner).unwrap();
    assert!(block_on(endless).unwrap_err().is_cancelled());
}

#[test]
fn an_endpoint_is_a_url_or_a_host() {
    let build = |endpoint: &str| {
        let keys = [Key::Bucket, Key::Region, Key::AccessKeyId, Key::SecretAccessKey];
        let builder = keys.into_iter().fold(Builder::new(RetryConfig::default()), |builder, key| builder.with(key, "x"));
        builder.with(Key::Endpoint, endpoint).build().map(|store| format!("{store:?}"))
    };
    assert!(build("127.0.0.1:9").is_ok_and(|store| store.contains("https://127.0.0.1:9/x")));
    assert!(build("127.0.0.1:port").is_err());
}

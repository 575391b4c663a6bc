//! An HTTP server for one test.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use axum::Router;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum_server::tls_rustls::RustlsConfig;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

#[derive(Clone, Debug)]
pub struct Request {
    /// The method, the path and the query.
    pub line: String,
    pub headers: HeaderMap,
    pub body: String,
    pub arrived: Instant,
    /// How many earlier requests had its idempotency key.
    pub repeats: usize,
}

impl Request {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| str::from_utf8(value.as_bytes()).unwrap())
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

pub fn reply(status: u16, body: impl ToString) -> Response {
    (StatusCode::from_u16(status).unwrap(), body.to_string()).into_response()
}

pub struct Server {
    pub url: String,
    requests: Arc<Mutex<Vec<Request>>>,
    _runtime: Runtime,
}

impl Server {
    /// A request for which `answer` returns `None` gets no response.
    pub fn start<R: Into<Option<Response>>>(answer: impl Fn(&Request) -> R + Send + Sync + 'static) -> Self {
        Self::with_tls(None, answer)
    }

    pub fn with_tls<R: Into<Option<Response>>>(
        tls: Option<RustlsConfig>,
        answer: impl Fn(&Request) -> R + Send + Sync + 'static,
    ) -> Self {
        let requests = Arc::<Mutex<Vec<Request>>>::default();
        let log = requests.clone();
        let record = Arc::new(move |line, headers: HeaderMap, body| {
            let mut log = log.lock().unwrap();
            let repeats =
                log.iter().filter(|other| other.headers.get("idempotency-key") == headers.get("idempotency-key")).count();
            log.push(Request { line, headers, body, arrived: Instant::now(), repeats });
            answer(&log[log.len() - 1]).into()
        });

        let handler = move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
            let response: Option<Response> = record(format!("{method} {uri}"), headers, body);
            async move { if let Some(response) = response { response } else { std::future::pending().await } }
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let service = Router::new().fallback(handler).into_make_service();
        let url = format!("http{}://{}", if tls.is_some() { "s" } else { "" }, listener.local_addr().unwrap());
        listener.set_nonblocking(true).unwrap();

        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(async move {
            match tls {
                Some(tls) => axum_server::from_tcp_rustls(listener, tls).unwrap().serve(service).await,
                None => axum_server::from_tcp(listener).unwrap().serve(service).await,
            }
        });

        Self { url, requests, _runtime: runtime }
    }

    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    /// The first request with each idempotency key. Its repeats must be the same.
    pub fn distinct(&self) -> Vec<Request> {
        let requests = self.requests();
        let mut firsts = BTreeMap::new();
        for request in &requests {
            let content = (&request.line, &request.body);
            assert_eq!(*firsts.entry(request.header("idempotency-key")).or_insert(content), content);
        }
        requests.into_iter().filter(|request| request.repeats == 0).collect()
    }
}

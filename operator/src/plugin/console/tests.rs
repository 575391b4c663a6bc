#![allow(clippy::unwrap_used, reason = "tests")]

use std::net::SocketAddr;

use axum::http::HeaderMap;
use axum_server::tls_rustls::RustlsConfig;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::plugin::mock::{self, Call, object};

const HOST: &str = "orders-sql.shop.svc";

/// Starts a worker that echoes the login. Returns its address and certificate.
async fn worker() -> (SocketAddr, String) {
    let _already_set = tiderace_tls::provider().install_default();
    let issued = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let tls = RustlsConfig::from_pem(issued.cert.pem().into(), issued.signing_key.serialize_pem().into()).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap().into_std().unwrap();
    let address = listener.local_addr().unwrap();
    let echo = Router::new().fallback(|headers: HeaderMap| async move { headers[AUTHORIZATION].as_bytes().to_vec() });
    tokio::spawn(axum_server::from_tcp_rustls(listener, tls).unwrap().serve(echo.into_make_service()));
    (address, issued.cert.pem())
}

/// Runs the command against a cluster that publishes `certificate`, and returns the printed address.
async fn open(worker: SocketAddr, certificate: &str, has_own_tls: bool, role: Option<&str>) -> anyhow::Result<String> {
    let spec = |name, monitor| json!({"name": name, "monitor": monitor, "passwordSecretRef": {"name": name, "key": "password"}});
    let mut job = mock::job();
    let certificate = certificate.to_owned();
    let tls = has_own_tls.then(|| json!({"secretName": "own-tls"}));
    job["spec"]["serving"] = json!({"roles": [spec("app", false), spec("ops", true), spec("unreadable", true)], "tls": tls});
    job["status"]["serving"] = json!({"host": HOST, "sqlPort": 5432, "httpsPort": 8445, "caConfigMap": "ca"});

    let (mut session, _) = mock::session(move |call: &Call, _| match call.path.split('?').next()?.rsplit('/').next()? {
        "orders" => object(&job),
        "ops" => object(&json!({"metadata": {}, "data": {"password": STANDARD.encode("hunter2\n")}})),
        "own-tls" => object(&json!({"metadata": {}, "data": {"tls.crt": STANDARD.encode(&certificate)}})),
        "ca" if !has_own_tls => object(&json!({"metadata": {}, "data": {"ca.crt": certificate}})),
        _ => None,
    });

    let expected = "port-forward --namespace shop --address 127.0.0.1 pod/orders-0 :8445";
    let script = format!("[ \"$*\" = '{expected}' ] && echo 'Forwarding from {worker} -> 8445'");
    session.kubectl = vec!["sh".into(), "-c".into(), script.into(), "kubectl".into()];

    let arguments = ConsoleArgs { job: "orders".to_owned(), role: role.map(str::to_owned), port: None, no_open: true };
    let (address, server) = start(&session, &arguments, &mut Vec::new()).await?;
    tokio::spawn(server);
    Ok(address)
}

async fn get(address: &str, path: &str, token: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(address.split('/').nth(2).unwrap()).await.unwrap();
    let head =
        format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\nauthorization: {}\r\n\r\n", basic(TOKEN_USER, token));
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn only_the_printed_token_logs_in_and_only_at_the_right_worker() {
    let (_, other_certificate) = worker().await;
    let (worker, certificate) = worker().await;
    for has_own_tls in [false, true] {
        let address = open(worker, &certificate, has_own_tls, None).await.unwrap();
        let token = address.split_once("&password=").unwrap().1;
        assert!(!address.contains("hunter2"));
        assert!(get(&address, "/console/api/status", token).await.ends_with(&basic("ops", "hunter2")));
        assert!(get(&address, "/console/api/status", "guess").await.ends_with(&basic(TOKEN_USER, "guess")));
        assert!(get(&address, "/v1/tables/clicks", token).await.starts_with("HTTP/1.1 404"));
        let refused = open(worker, &other_certificate, has_own_tls, None).await.unwrap_err();
        assert!(format!("{refused:#}").contains("invalid peer certificate"), "{refused:#}");
    }

    assert!(open(worker, &certificate, false, Some("unreadable")).await.unwrap().ends_with('/'), "the browser asks instead");
    let refused = open(worker, &certificate, false, Some("app")).await.unwrap_err();
    assert!(refused.to_string().contains("no role `app` with `monitor: true`"), "{refused}");
}

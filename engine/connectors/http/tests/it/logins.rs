//! Passwords, tokens and certificates.

use axum_server::tls_rustls::RustlsConfig;
use serde_json::json;

use crate::job::assert_fails;
use crate::lookups::look_up;
use crate::server::{Server, reply};

#[test]
fn a_user_and_password_become_a_basic_login() {
    let server = Server::start(|request| reply(200, json!({"v": request.header("authorization")})));
    for (given, is_raw, sent) in [("a:b", false, "1=Basic YTpi"), ("a:b", true, "1=a:b"), ("Bearer a:b", false, "1=Bearer a:b")] {
        let options = format!(
            "'http.source.lookup.header.Authorization' = '{given}', 'http.source.lookup.use-raw-authorization-header' = '{is_raw}',"
        );
        assert_eq!(look_up(&server.url, &options, 1, "").unwrap(), [sent]);
    }
    assert_eq!(look_up(&server.url.replace("//", "//a:b@"), "", 1, "").unwrap(), ["1=Basic YTpi"]);
}

#[test]
fn a_token_is_shared_and_renewed_when_it_is_rejected() {
    let issuer = Server::start(|request| match (&*request.body, request.repeats) {
        (_, 0) => reply(503, ""),
        ("client_secret=right", count) => reply(200, json!({"access_token": format!("t{count}"), "expires_in": 3600})),
        _ => reply(401, &request.body),
    });

    let server = Server::start(|request| reply(if request.header("authorization") == "Bearer t2" { 404 } else { 401 }, ""));
    let options = |secret| {
        format!(
            "'http.security.oidc.token.endpoint.url' = '{}', 'http.security.oidc.token.request' = 'client_secret={secret}',",
            issuer.url
        )
    };
    look_up(&server.url, &options("right"), 20, "").unwrap();
    assert_eq!(issuer.requests().len(), 3);
    assert!(!assert_fails(look_up(&server.url, &options("hunter2"), 1, ""), "TR-3350", "issued no token").contains("hunter2"));
}

#[test]
fn both_sides_check_certificates() {
    let [(own, own_key), (client, client_key)] = [(); 2].map(|()| {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    });
    let tls = tiderace_tls::https_server(Some(client.as_bytes()), own.as_bytes(), own_key.as_bytes()).unwrap();
    let server = Server::with_tls(Some(RustlsConfig::from_config(tls)), |_| reply(404, ""));
    let trust = format!("'http.security.cert.server' = '{own}',");
    let identity = format!("'http.security.cert.client' = '{client}', 'http.security.key.client' = '{client_key}',");
    let with = |options: &str| look_up(&server.url, &format!("{options} 'lookup.max-retries' = '0',"), 1, "");
    assert_fails(with(&identity), "TR-3006", "certificate");
    assert_fails(with(&trust), "TR-3006", "unavailable");

    with(&(trust + &identity)).unwrap();
}

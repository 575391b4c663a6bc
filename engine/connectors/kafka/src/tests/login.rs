//! TLS and SASL. Token endpoints are mocks on this machine.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

use super::broker::{SHARED, text};
use super::*;
use crate::error::Code;
use crate::login::aws::Signer;
use crate::login::jaas::Jaas;

/// An HTTP server's address, and its requests.
fn mock(answer: fn() -> String) -> (String, Receiver<String>) {
    let (listener, (tell, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), channel());
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let mut request = String::new();
            while stream.read_line(&mut request).unwrap() > 2 {}
            let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap().parse().unwrap();
            stream.by_ref().take(length).read_to_string(&mut request).unwrap();
            drop(tell.send(request));
            write!(stream.get_mut(), "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}", answer()).unwrap();
        }
    });
    (url, requests)
}

/// A table on the listener at this offset from the plaintext port.
fn table(topic: &str, listener: u16, options: &[&str]) -> String {
    SHARED.table("t (n BIGINT)", topic, options).replace(&format!(":{}'", SHARED.port), &format!(":{}'", SHARED.port + listener))
}

fn sasl(mechanism: &str) -> String {
    format!(
        "'properties.security.protocol' = 'SASL_PLAINTEXT', 'properties.sasl.mechanism' = '{mechanism}', 'properties.sasl.jaas.config' = SECRET 'jaas'"
    )
}

#[test]
fn passwords_and_certificates_let_in_and_a_wrong_one_does_not() {
    SHARED.topic("login", 1);
    let insert = |mechanism, password| {
        let sql = table("login", 1, &[&sasl(mechanism)]) + "INSERT INTO t VALUES (1);";
        run(job(&sql).secret("jaas", format!("some.LoginModule required username=\"tiderace\"\n password='{password}';")))
    };
    ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"].into_iter().for_each(|mechanism| insert(mechanism, "tiderace-secret").unwrap());
    let error = insert("PLAIN", "mistyped").unwrap_err();
    assert!(error.code == Code::BrokerRefuses && !error.to_string().contains("mistyped"), "{error}");
    let tls = format!(
        "'properties.security.protocol' = 'SSL', 'properties.ssl.truststore.location' = '{0}/ca.crt',
         'properties.ssl.keystore.location' = '{0}/client.p12', 'properties.ssl.keystore.password' = 'tiderace-secret'",
        SHARED.home.join("kafka/tls").display()
    );
    assert_eq!(select(&table("login", 2, &[BOUNDED, &tls]), "SELECT n FROM t", 1).len(), 3);
    let error = run(job(&(table("login", 2, &[&tls.replace("ca.crt", "client.crt")]) + "SELECT n FROM t;"))).unwrap_err();
    assert_eq!(error.code, Code::BrokerRefuses, "{error}");
}

#[test]
fn tokens_are_fetched_and_renewed() {
    let (url, requests) = mock(|| {
        let claims = format!(r#"{{"sub":"tiderace","exp":{}}}"#, chrono::Utc::now().timestamp() + 6);
        format!(r#"{{"access_token":"{}.{}."}}"#, URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#), URL_SAFE_NO_PAD.encode(claims))
    });
    SHARED.topic("tokens", 1);
    let table =
        table("tokens", 1, &[&sasl("OAUTHBEARER"), &format!("'properties.sasl.oauthbearer.token.endpoint.url' = '{url}'")]);
    let job = job(&format!("{table} CREATE MATERIALIZED VIEW v AS SELECT n FROM t;"));
    let pipeline = job.secret("jaas", "Module required clientId=me clientSecret=\"word\" scope=\"read\";").start().unwrap();
    for _ in 0..2 {
        let request = requests.recv_timeout(TEST_TIMEOUT).unwrap();
        assert!(request.contains(&STANDARD.encode("me:word")) && request.ends_with("grant_type=client_credentials&scope=read"));
    }
    SHARED.send_numbers("tokens", 1, 7..8);
    until(|| view(&pipeline) == ["7"]);
}

#[test]
fn msk_tokens_are_signed_as_botocore_signs_them() {
    let token = |variables: &[(&str, &str)]| {
        let environment = |name: &str| {
            variables
                .iter()
                .chain(&[("AWS_REGION", "eu-west-1")])
                .find(|(key, _)| *key == name)
                .map(|(_, value)| (*value).to_owned())
        };
        Signer::default().token("2026-01-01T00:00:00Z".parse().unwrap(), &environment)
    };
    let of_keys =
        token(&[("AWS_ACCESS_KEY_ID", "test-id"), ("AWS_SECRET_ACCESS_KEY", "test-secret"), ("AWS_SESSION_TOKEN", "a/b+c=")])
            .unwrap();
    let url = text(Some(&URL_SAFE_NO_PAD.decode(&of_keys).unwrap()));
    assert!(url.contains("X-Amz-Signature=663e27cf7877280dad0f247268192130290bef8b99a9bed0674258fadfdd54c8&"), "{url}");
    let (sts, requests) = mock(|| {
        "<AccessKeyId>test-id</AccessKeyId><SecretAccessKey>test-secret</SecretAccessKey><SessionToken>a/b+c=</SessionToken>"
            .into()
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "identity\n").unwrap();
    let of_role = [
        ("AWS_ENDPOINT_URL_STS", sts.as_str()),
        ("AWS_ROLE_ARN", "role"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.path().to_str().unwrap()),
    ];
    assert_eq!(token(&of_role).unwrap(), of_keys);
    assert!(requests.recv().unwrap().ends_with("RoleArn=role&RoleSessionName=tiderace&WebIdentityToken=identity"));
    let (signer, environment) = (Signer::default(), [&of_role[..], &[("AWS_REGION", "eu-west-1")]].concat());
    let calls_to_sts = ["00:00", "00:01", "00:20"].map(|time| {
        let variable = |name: &str| environment.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        signer.token(format!("2026-01-01T{time}:00Z").parse().unwrap(), &variable).unwrap();
        requests.try_iter().count()
    });
    assert_eq!(calls_to_sts, [1, 0, 1]);
    assert!(token(&[]).unwrap_err().contains("no AWS credentials"));
}

#[test]
fn any_password_comes_through_jaas_and_any_text_is_survived() {
    const SIGNS: [&str; 8] = ["\"", "'", "\\", "=", ";", " ", "é", "a"];
    for number in 0..1 << 15 {
        let password: String = (0..5).map(|digit| SIGNS[(number >> (3 * digit)) & 7]).collect();
        drop(Jaas::parse(&format!("M required {password}")));
        let entry = format!("M required password=\"{}\";", password.replace('\\', "\\\\").replace('"', "\\\""));
        assert_eq!(Jaas::parse(&entry).unwrap().take("password"), Some(password));
    }
}

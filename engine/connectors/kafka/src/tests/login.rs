//! TLS and SASL. Token endpoints are mocks on this machine.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

use super::broker::{SHARED, text};
use super::readers::{LIBRDKAFKA, NATIVE};
use super::*;
use crate::connect::Options;
use crate::error::Code;
use crate::login::Properties;
use crate::login::jaas::Jaas;
use crate::login::token::Tokens;
use crate::protocol::Failure;
use crate::protocol::dialer::{Address, Dialer};

/// An HTTP server's address, and its requests.
fn mock(answer: fn(&str) -> String) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (tell, requests) = channel();
    let url = format!("http://{}/", listener.local_addr().unwrap());

    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let mut request = String::new();
            while stream.read_line(&mut request).unwrap() > 2 {}
            let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0").parse().unwrap();
            stream.by_ref().take(length).read_to_string(&mut request).unwrap();
            let answer = answer(&request);
            drop(tell.send(request));
            write!(stream.get_mut(), "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{answer}").unwrap();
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
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        insert(mechanism, "tiderace-secret").unwrap();
    }

    let error = insert("PLAIN", "mistyped").unwrap_err();
    assert!(error.code == Code::BrokerRefuses && !error.to_string().contains("mistyped"), "{error}");

    let tls = format!(
        "'properties.security.protocol' = 'SSL', 'properties.ssl.truststore.location' = '{0}/ca.crt',
         'properties.ssl.keystore.location' = '{0}/client.p12', 'properties.ssl.keystore.password' = 'tiderace-secret'",
        SHARED.home.join("kafka/tls").display()
    );

    let read = |name: &str| std::fs::read_to_string(SHARED.home.join("kafka/tls").join(name)).unwrap();
    let inline = format!(
        "'properties.security.protocol' = 'SSL', 'properties.ssl.truststore.certificates' = '{}',
         'properties.ssl.keystore.certificate.chain' = '{}', 'properties.ssl.keystore.key' = '{}'",
        read("ca.crt"),
        read("client.crt"),
        read("client.key")
    );

    let logins = [(1, sasl("PLAIN")), (1, sasl("SCRAM-SHA-256")), (1, sasl("SCRAM-SHA-512")), (2, tls.clone()), (2, inline)];
    for ((listener, login), reader) in logins.iter().flat_map(|login| [(login, NATIVE), (login, LIBRDKAFKA)]) {
        let job = job(&(table("login", *listener, &[BOUNDED, login, reader]) + reading::TOTALS));
        let pipeline = job.secret("jaas", "M required username=tiderace password='tiderace-secret';").start().unwrap();
        ended(&pipeline).unwrap();
        assert_eq!(view(&pipeline), ["3 3"], "{reader}");
    }

    let error = run(job(&(table("login", 2, &[&tls.replace("ca.crt", "client.crt")]) + "SELECT n FROM t;"))).unwrap_err();
    assert_eq!(error.code, Code::BrokerRefuses, "{error}");
}

#[test]
fn the_native_reader_verifies_the_brokers_certificate() {
    let file = |name: &str| SHARED.home.join("kafka/tls").join(name).display().to_string();
    let connect = |authority: Option<&str>| {
        let mut config = rdkafka::ClientConfig::new();
        config.set("security.protocol", "SSL").set("ssl.certificate.location", file("client.crt"));
        config
            .set("ssl.key.location", file("client.key"))
            .extend(authority.map(|name| ("ssl.ca.location".to_owned(), file(name))));
        let address = Address { host: "127.0.0.1".to_owned(), port: SHARED.port + 2 };
        Dialer::new(config, &Default::default()).unwrap().connect(&address).err()
    };
    assert!(connect(Some("ca.crt")).is_none());

    for authority in [Some("client.crt"), None] {
        assert!(matches!(connect(authority), Some(Failure::Login(reason)) if reason.contains("certificate verify failed")));
    }
}

fn unsigned_token(lifetime_s: i64) -> String {
    let claims = format!(r#"{{"sub":"tiderace","exp":{}}}"#, chrono::Utc::now().timestamp() + lifetime_s);
    format!("{}.{}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#), URL_SAFE_NO_PAD.encode(claims))
}

#[test]
fn sources_and_sinks_send_their_sasl_extensions() {
    SHARED.topic("extensions", 1);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, unsigned_token(3600)).unwrap();

    let options = format!(
        "{}, 'properties.sasl.oauthbearer.token.endpoint.url' = 'file:{}', 'properties.sasl.oauthbearer.extensions' = 'identityPoolId=pool-2'",
        sasl("OAUTHBEARER"),
        file.path().display()
    );

    for statement in ["INSERT INTO t VALUES (1);", "CREATE MATERIALIZED VIEW v AS SELECT n FROM t;"] {
        // A relay in front of the broker records what clients send on their first connection.
        let relay = TcpListener::bind("127.0.0.1:0").unwrap();
        let (tell, sent) = channel();
        let port = relay.local_addr().unwrap().port();
        let broker_port = SHARED.port + 1;
        std::thread::spawn(move || {
            for mut client in relay.incoming().flatten() {
                let mut broker = TcpStream::connect(("127.0.0.1", broker_port)).unwrap();
                let tell = tell.clone();
                let mut back = (broker.try_clone().unwrap(), client.try_clone().unwrap());
                std::thread::spawn(move || std::io::copy(&mut back.0, &mut back.1));
                std::thread::spawn(move || {
                    let mut buffer = [0; 4096];
                    while let Ok(length @ 1..) = client.read(&mut buffer) {
                        drop((tell.send(text(Some(&buffer[..length]))), broker.write_all(&buffer[..length])));
                    }
                });
            }
        });

        let table = table("extensions", 1, &[BOUNDED, &options]).replace(&format!(":{broker_port}'"), &format!(":{port}'"));
        run(job(&(table + statement)).secret("jaas", r#"M required extension_logicalCluster="lkc-1";"#)).unwrap();
        let sent: String = sent.try_iter().collect();
        assert!(sent.contains("\x01identityPoolId=pool-2\x01logicalCluster=lkc-1\x01"), "{statement}");
    }
}

#[test]
fn tokens_are_fetched_and_renewed() {
    let (url, requests) = mock(|_| format!(r#"{{"access_token":"{}"}}"#, unsigned_token(6)));
    SHARED.topic("tokens", 1);

    let table = table(
        "tokens",
        1,
        &[NATIVE, &sasl("OAUTHBEARER"), &format!("'properties.sasl.oauthbearer.token.endpoint.url' = '{url}'")],
    );

    let job = job(&format!("{table} CREATE MATERIALIZED VIEW v AS SELECT n FROM t;"));
    let pipeline = job.secret("jaas", "Module required clientId=me clientSecret=\"word\" scope=\"read\";").start().unwrap();

    for _ in 0..2 {
        let request = requests.recv_timeout(TEST_TIMEOUT).unwrap();
        assert!(request.contains(&STANDARD.encode("me:word")) && request.ends_with("grant_type=client_credentials&scope=read"));
    }
    SHARED.send_numbers("tokens", 1, 7..8);
    until(|| view(&pipeline) == ["7"]);
}

/// Answers as STS, the Pod Identity agent and instance metadata do.
fn aws(request: &str) -> String {
    let xml = |action: &str, id: &str, expires: &str| {
        format!(
            "<{action}Response><{action}Result><Credentials><AccessKeyId>{id}</AccessKeyId><SecretAccessKey>test-secret</SecretAccessKey>\
             <SessionToken>a/b+c=</SessionToken><Expiration>{expires}</Expiration></Credentials></{action}Result></{action}Response>"
        )
    };

    match request.split(' ').nth(1).unwrap() {
        path if path.contains("AssumeRoleWithWebIdentity") => xml("AssumeRoleWithWebIdentity", "test-id", "2200-01-01T00:00:00Z"),
        "/" => xml("AssumeRole", "assumed-id", "2026-01-01T01:00:00Z"),
        path if path == "/pod" || path.ends_with("/name") => {
            r#"{"AccessKeyId":"test-id","SecretAccessKey":"test-secret","Token":"a/b+c=","Expiration":"2200-01-01T00:00:00Z"}"#
                .into()
        }
        _ => "name".into(),
    }
}

/// Makes the signed URLs of a table at times of 2026-01-01. Every endpoint of AWS is `url`.
fn msk(url: &str, options: &[(&str, &str)], variables: &[(&str, &str)]) -> impl Fn(&str) -> Result<String, String> + use<> {
    let common =
        [("bootstrap.servers", "kafka.invalid:9098"), ("security.protocol", "SASL_SSL"), ("sasl.mechanism", "AWS_MSK_IAM")];
    let options = common.iter().chain(options).map(|(name, value)| (format!("properties.{name}"), (*value).to_owned(), None));
    let login = Properties::read(&Options::new(options)).unwrap().login().unwrap();
    let common = [("AWS_REGION", "eu-west-1"), ("AWS_ENDPOINT_URL_STS", url), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", url)];
    let variables =
        Vec::from_iter(variables.iter().chain(&common).map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));

    move |time| {
        let Some(Tokens::Aws(signer)) = login.tokens.as_deref() else { panic!("not a login to MSK") };
        let environment = |name: &str| variables.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone());
        let (token, _) = signer.token(format!("2026-01-01T{time}:00Z").parse().unwrap(), &environment)?;
        Ok(text(Some(&URL_SAFE_NO_PAD.decode(token).unwrap())))
    }
}

const KEYS: &[(&str, &str)] =
    &[("AWS_ACCESS_KEY_ID", "test-id"), ("AWS_SECRET_ACCESS_KEY", "test-secret"), ("AWS_SESSION_TOKEN", "a/b+c=")];

#[test]
fn msk_tokens_are_signed_as_botocore_signs_them_with_credentials_from_any_source() {
    let (url, requests) = mock(aws);
    let file = tempfile::NamedTempFile::new().unwrap();
    let of_keys = msk(&url, &[], KEYS)("00:00").unwrap();
    assert!(of_keys.contains("X-Amz-Signature=663e27cf7877280dad0f247268192130290bef8b99a9bed0674258fadfdd54c8&"), "{of_keys}");

    std::fs::write(&file, "identity").unwrap();
    let path = file.path().to_str().unwrap();
    let agent = format!("{url}pod");

    let of_pod = [("AWS_CONTAINER_CREDENTIALS_FULL_URI", agent.as_str()), ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path)];
    for (signer, request) in [
        (
            msk(&url, &[], &[("AWS_ROLE_ARN", "role"), ("AWS_WEB_IDENTITY_TOKEN_FILE", path)]),
            "RoleArn=role&RoleSessionName=tiderace&Version=2011-06-15&WebIdentityToken=identity",
        ),
        (msk(&url, &[], &of_pod), "authorization: identity"),
        (msk(&url, &[("aws.instance.credentials", "true")], &[]), "PUT /latest/api/token"),
    ] {
        assert_eq!(signer("00:00").unwrap(), of_keys);
        assert!(requests.try_iter().collect::<String>().contains(request), "{request}");
        assert_eq!((signer("00:00").unwrap(), requests.try_iter().count()), (of_keys.clone(), 0));
    }

    std::fs::write(&file, "identity\n").unwrap();
    for (variables, reason) in [
        (&[][..], "no AWS credentials"),
        (&of_pod[..1], "no AWS credentials"),
        (&of_pod[..], "line break"),
        (&[("AWS_ROLE_ARN", "role"), ("AWS_WEB_IDENTITY_TOKEN_FILE", path), ("AWS_ENDPOINT_URL_STS", "a b")], "not a valid URL"),
    ] {
        assert!(msk(&url, &[], variables)("00:00").unwrap_err().contains(reason), "{reason}");
    }

    assert_eq!(requests.try_iter().count(), 0, "instance metadata is only asked if the table says so");
}

#[test]
fn a_role_is_assumed_again_only_when_its_credentials_expire() {
    let (url, requests) = mock(aws);
    let jaas = r#"M required awsRoleArn="arn:aws:iam::1:role/r" awsRoleExternalId="x" awsStsRegion="us-east-2";"#;
    let signer = msk(&url, &[("sasl.jaas.config", jaas)], KEYS);
    assert!(signer("00:00").unwrap().contains("X-Amz-Credential=assumed-id%2F20260101%2Feu-west-1%2F"));
    let request = requests.try_recv().unwrap();
    assert!(request.contains("Credential=test-id/") && request.contains("/us-east-2/sts/aws4_request"), "{request}");
    assert!(request.ends_with("RoleArn=arn%3Aaws%3Aiam%3A%3A1%3Arole%2Fr&RoleSessionName=tiderace&ExternalId=x"), "{request}");
    assert_eq!(["00:50", "00:56"].map(|time| signer(time).map(|_| requests.try_iter().count())), [Ok(0), Ok(1)]);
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

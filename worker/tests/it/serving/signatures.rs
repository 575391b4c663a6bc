//! Webhook requests that a SQL condition checks. The conditions are those of the guide.

use std::process::Command;
use std::time::UNIX_EPOCH;

use ring::hmac;

use super::{Served, send, until};

const GUIDE: &str = include_str!("../../../../docs/reference/webhook.md");
const SECRET: &str = "a shared secret";
const BODY: &str = "{\r\n  \"type\": \"payé\"\n}\n";

fn table(name: &str, header: &str, check: &str) -> String {
    format!(
        "CREATE TABLE {name} (event STRING, headers MAP<STRING, STRING> METADATA) WITH ('connector' = 'webhook', 'format' = 'raw',
           'body.split' = 'false', 'signature.secret' = '{SECRET}', 'signature.header' = '{header}', 'signature.check' = $${check}$$);
         CREATE MATERIALIZED VIEW of_{name} AS SELECT event, headers['{}'] AS signature FROM {name};",
        header.to_lowercase()
    )
}

fn mac(algorithm: hmac::Algorithm, prefix: &str) -> String {
    hex::encode(hmac::sign(&hmac::Key::new(algorithm, SECRET.as_bytes()), format!("{prefix}{BODY}").as_bytes()))
}

#[test]
fn the_schemes_of_the_guide_accept_only_signed_and_recent_requests() {
    let stripe = GUIDE.split("```").find(|block| block.contains("TABLE stripe")).unwrap();
    let mut sql = stripe["sql".len()..].replace("SECRET 'stripe'", &format!("'{SECRET}'"));
    for (name, sender) in [("slack", "| Slack"), ("segment", "| Segment"), ("bearer", "| a bearer")] {
        let cells = Vec::from_iter(GUIDE.lines().find(|line| line.starts_with(sender)).unwrap().split('`'));
        sql += &table(name, cells[1], cells[3]);
    }
    sql += &table("failing", "X-Key", "CAST(secret AS INT) = 1");

    let folder = tempfile::tempdir().unwrap();
    let job = Served::start(folder.path(), &sql, &["--checkpoint-dir=c"]);
    let post = |table: &str, headers: &[(&str, String)], body: &[u8]| {
        let headers = || headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        let request = || job.request("POST", &format!("/v1/tables/{table}")).headers(headers()).body(body.to_vec());
        let (status, text) = until("an answer", || send(request()).ok().filter(|(status, _)| *status != 503).ok_or(table));
        assert!(!text.contains(SECRET), "{text}");
        status
    };

    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let stripe = |time: u64, others: &str| {
        vec![("stripe-signature", format!("t={time},{others}v1={},v0=00", mac(hmac::HMAC_SHA256, &format!("{time}."))))]
    };
    let slack = |time: u64, claimed: &str| {
        let signature = format!("v0={}", mac(hmac::HMAC_SHA256, &format!("v0:{time}:")));
        vec![("x-slack-signature", signature), ("x-slack-request-timestamp", claimed.to_owned())]
    };

    let bearer = |token: &str| vec![("authorization", format!("Bearer {token}"))];
    for (table, headers, status) in [
        ("stripe", stripe(now, ""), 200),
        ("stripe", stripe(now, "v1=abcd,"), 200),
        ("stripe", stripe(now - 600, ""), 401),
        ("stripe", vec![("stripe-signature", format!("t={now}"))], 401),
        ("slack", slack(now, &now.to_string()), 200),
        ("slack", slack(now - 600, &now.to_string()), 401),
        ("slack", slack(now, "soon"), 401),
        ("segment", vec![("x-signature", mac(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, ""))], 200),
        ("segment", Vec::new(), 401),
        ("bearer", bearer("wrong"), 401),
        ("failing", vec![("x-key", "1".to_owned())], 401),
    ] {
        assert_eq!([BODY, "{}"].map(|body| post(table, &headers, body.as_bytes())), [status, 401], "{headers:?}");
    }

    assert_eq!([BODY.as_bytes(), b"\xff"].map(|body| post("bearer", &bearer(SECRET), body)), [200, 400]);
    assert!(!job.log().contains(SECRET));

    drop(job);
    let job = Served::start(folder.path(), &sql, &["--checkpoint-dir=c"]);
    job.await_rows("TABLE payments", &[&*format!("payé|{BODY}"); 2]);
    job.await_rows("TABLE of_slack; TABLE of_segment; TABLE of_bearer", &[&*format!("{BODY}|NULL"); 3]);
}

#[test]
fn a_wrong_check_is_refused_and_a_job_may_have_its_own_hmac() {
    let folder = tempfile::tempdir().unwrap();
    let output = |command: &str, sql: &str| {
        std::fs::write(folder.path().join("job.sql"), sql).unwrap();
        let output =
            Command::new(env!("CARGO_BIN_EXE_tiderace")).args([command, "job.sql"]).current_dir(&folder).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };

    for (sql, why) in [
        (table("t", "a", "body"), "must be one condition"),
        (table("t", "a", "true), d AS (true"), "must be one condition"),
        (table("t", "a", "bodi = secret"), "did you mean"),
        (table("t", "a", "received < now()"), "cannot read the clock"),
        (table("t", "a", "hmac(body, secret, 'md5') IS NULL"), "unsupported algorithm"),
        (table("t", "a", "true").replace("'signature.header' = 'a',", ""), "'signature.header'"),
        (table("t", "a", "true").replace("'raw'", "'json'"), "option 'body.split'"),
    ] {
        let (is_ok, text) = output("check", &sql);
        assert!(!is_ok && text.contains(why), "{why}: {text}");
    }

    let (is_ok, text) =
        output("run", "CREATE FUNCTION hmac(n INT) RETURNS INT RETURN n * 1111; SELECT hmac(n) FROM (VALUES (7)) t (n);");
    assert!(is_ok && text.contains("7777"), "{text}");
}

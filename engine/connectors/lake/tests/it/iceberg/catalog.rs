//! Logins and failures, through a gateway in front of the catalog and S3.

use super::table::{KEYED, PLAIN, Table, assert_fails, commit, until};

/// The gateway's login is the table's name.
fn behind_gateway(login: &str) -> Table {
    Table::at(&peer!(gateway.start(login) -> String), &format!("hosted.eu.{login}")).with("warehouse", "arn:a/b c")
}

#[test]
fn a_token_and_headers_are_sent_and_never_shown() {
    skip_without_peer!();
    let table = behind_gateway("token").with_s3().with("header.X-Tenant", "blue");
    assert_fails(table.with("token", "hunter2").insert(PLAIN, "(1, 'a')"), "TR-3304", "401");
    table.with("token", "fixed").insert(PLAIN, "(2, 'b')").unwrap();
    assert_eq!(peer!(rows(table.name) -> Vec<String>), ["2|b"]);
}

#[test]
fn signatures_equal_those_of_botocore() {
    skip_without_peer!();
    let table = behind_gateway("sigv4").with_s3().with("rest.sigv4-enabled", true).with("rest.signing-region", "eu-west-1");
    assert_fails(table.insert(PLAIN, "(1, 'a')"), "TR-3304", "401");
    table.with("rest.signing-name", "glue").insert(PLAIN, "(2, 'b')").unwrap();
    assert_eq!(peer!(rows(table.name) -> Vec<String>), ["2|b"]);
}

#[test]
fn oauth_tokens_and_vended_keys_are_renewed() {
    skip_without_peer!();
    let table = behind_gateway("oauth").with("scope", "PRINCIPAL_ROLE:ALL");
    assert_fails(table.with("credential", "me:hunter2").read(PLAIN), "TR-3304", "invalid_client");

    let table = table.with("credential", "me:a&b:c");
    let job = table.writer(KEYED);
    commit(&job, 1, "a");
    peer!(gateway.rotate("oauth"));
    until(&job, || {
        commit(&job, 2, "b");
        peer!(gateway.has_seen_new_keys("oauth") -> bool)
    });
    job.finish().unwrap();
    table.assert_all_read(PLAIN, &["1|a", "2|b"]);
}

#[test]
fn rows_are_committed_once_despite_lost_answers_conflicts_and_outages() {
    skip_without_peer!();
    let table = behind_gateway("open").with_s3();
    let job = table.writer(PLAIN);
    for (k, fault) in ["lost answer", "foreign commit", "branch commit"].into_iter().enumerate() {
        peer!(gateway.inject("open", fault));
        commit(&job, k, "a");
        until(&job, || table.read(PLAIN).unwrap().contains(&format!("{k}|a")));
    }

    for (k, outage) in [(3, "503"), (4, "404")] {
        peer!(gateway.inject("open", outage));
        std::thread::scope(|scope| {
            scope.spawn(|| commit(&job, k, "a"));
            let names_it = |waits_for: String| waits_for.contains(&format!("status {outage}"));
            until(&job, || job.job().connectors().iter().any(|(.., status)| names_it(format!("{:?}", status.waits_for))));
            peer!(gateway.inject("open", ()));
        });
        until(&job, || table.read(PLAIN).unwrap().contains(&format!("{k}|a")));
    }

    job.finish().unwrap();
    table.assert_all_read(PLAIN, &["0|a", "1|a", "2|a", "3|a", "4|a", "9|foreign"]);
}

#[test]
fn a_location_places_a_new_table_and_never_moves_one() {
    skip_without_peer!();
    let table = Table::rest("db.placed");
    table.with("location", "s3://tiderace/chosen/").insert(PLAIN, "(1, 'a')").unwrap();

    assert_fails(
        table.with("location", "s3://tiderace/other").insert(PLAIN, "(2, 'b')"),
        "TR-3305",
        "is in 's3://tiderace/chosen'",
    );
    table.assert_all_read(PLAIN, &["1|a"]);
}

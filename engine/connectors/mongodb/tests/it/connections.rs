//! Logins and TLS.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use mongodb::bson::doc;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::job::{COLUMNS, assert_fails, await_rows, query};
use crate::server::Server;

#[test]
fn a_reader_logs_in_over_tls() {
    let Some(server) = Server::with(256, "--setParameter scramSHA256IterationCount=5000") else { return };
    server.create("orders", true).insert_one(doc! { "v": 1 }).run().unwrap();
    for (user, roles) in [("reader", vec!["read"]), ("writer", vec!["readWrite"]), ("guest", vec![])] {
        server.run("shop", doc! { "createUser": user, "pwd": "hunter@/:%2", "roles": roles });
    }
    server.run("$external", doc! { "createUser": "CN=client", "roles": [{ "role": "read", "db": "shop" }] });
    restart_secured(&server);

    let home = server.home.path().display();
    let ca = format!("tlsCAFile={home}/ca.pem");
    let tls = format!("authSource=shop&tls=true&{ca}");
    let options = server.options("orders", true)
        + &format!(", username = 'reader', password = 'hunter@/:%2', 'connection.options' = '{tls}'");
    let job = query(COLUMNS, &options, "SELECT v FROM t").checkpoints(server.home.path().join("state")).start().unwrap();
    await_rows(&job, &["1"]);

    let writer =
        mongodb::sync::Client::with_uri_str(format!("mongodb://writer:hunter%40%2F%3A%252@127.0.0.1:{}/?{tls}", server.port));
    writer.unwrap().database("shop").collection("orders").replace_one(doc! {}, doc! { "v": 2 }).run().unwrap();
    await_rows(&job, &["2"]);
    assert!(!format!("{} {:?}", job.explain(), job.plan().graph).contains("hunter"));

    job.checkpoint().unwrap();
    job.stop().unwrap();
    let found = Command::new("grep").args(["-r", "hunter", "state"]).current_dir(&server.home).output().unwrap();
    assert_eq!(found.status.code(), Some(1), "{found:?}");

    let x509 = format!(", 'connection.options' = '{ca}&tlsCertificateKeyFile={home}/client.pem&authMechanism=MONGODB-X509'");
    await_rows(&query(COLUMNS, &(server.options("orders", false) + &x509), "SELECT v FROM t").start().unwrap(), &["2"]);

    for (from, to, text) in [
        ("hunter@", "hunter", "check 'username'"),
        ("'reader'", "'guest'", "not authorized"),
        (ca.as_str(), "serverSelectionTimeoutMS=5000", "not trusted"),
        ("ca.pem", "none.pem", "cannot load the TLS files"),
    ] {
        let error = assert_fails(query(COLUMNS, &options.replace(from, to), "SELECT v FROM t"), "TR-3270", text);
        assert!(!error.contains("hunter"), "{error}");
    }
}

/// Requires logins and TLS.
fn restart_secured(server: &Server) {
    let write = |name: &str, text: String| {
        let path = server.home.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    };

    let named = |name: &str| {
        let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters
    };

    let mut authority = named("ca");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    write("ca.pem", authority.pem());

    for name in ["server", "client"] {
        let key = KeyPair::generate().unwrap();
        write(&format!("{name}.pem"), named(name).signed_by(&key, &authority).unwrap().pem() + &key.serialize_pem());
    }
    write("members.key", "membersecret".into());

    let home = server.home.path().display();
    server.run("admin", doc! { "fsync": 1 });
    server.script("kill");
    server.script(&format!(
        "start --keyFile {home}/members.key --tlsMode requireTLS --tlsCertificateKeyFile {home}/server.pem \
         --tlsCAFile {home}/ca.pem --tlsAllowConnectionsWithoutCertificates"
    ));
}

//! Handshakes in memory.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};
use tiderace_tls::{Trust, certificates, client, has_name, https_server, mutual_client, peers};

/// A self-signed certificate and its key.
fn issue(name: &str, last_year: i32) -> (Vec<u8>, Vec<u8>) {
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    (params.self_signed(&key).unwrap().pem().into_bytes(), key.serialize_pem().into_bytes())
}

fn connects(client: ClientConfig, name: &'static str, server: &Arc<ServerConfig>) -> bool {
    let mut sender = Connection::from(ClientConnection::new(Arc::new(client), name.try_into().unwrap()).unwrap());
    let mut receiver = Connection::from(ServerConnection::new(server.clone()).unwrap());
    while sender.wants_write() {
        let mut bytes = Vec::new();
        sender.write_tls(&mut bytes).unwrap();
        assert_eq!(receiver.read_tls(&mut bytes.as_slice()).unwrap(), bytes.len());
        if receiver.process_new_packets().is_err() {
            return false;
        }
        std::mem::swap(&mut sender, &mut receiver);
    }

    !sender.is_handshaking() && !receiver.is_handshaking()
}

#[test]
fn a_client_checks_the_issuer_the_name_and_the_expiry_unless_the_certificate_is_pinned() {
    let parse = |pem: &[u8]| certificates("ca.crt", pem).unwrap();
    for (last_year, is_valid) in [(3000, true), (2000, false)] {
        let (own, key) = issue("db", last_year);
        let (other, _) = issue("db", 3000);
        let server = https_server(None, &own, &key).unwrap();
        for (trust, name, expected) in [
            (Trust::Authorities(parse(&own)), "db", is_valid),
            (Trust::Authorities(parse(&own)), "other", false),
            (Trust::Authorities(parse(&other)), "db", false),
            (Trust::SystemAnd(parse(&own)), "db", is_valid),
            (Trust::SYSTEM, "db", false),
            (Trust::Pinned(parse(&own).remove(0)), "other", true),
            (Trust::Pinned(parse(&other).remove(0)), "db", false),
        ] {
            let case = format!("{name} until {last_year}, {trust:?}");
            assert_eq!(connects(client(trust), name, &server), expected, "{case}");
        }

        assert!(has_name(&parse(&own)[0], "db") && !has_name(&parse(&own)[0], "other"));
    }
}

#[test]
fn a_server_with_a_ca_requires_a_certificate_from_it() {
    let (own, key) = issue("db", 3000);
    let (other, other_key) = issue("db", 3000);
    let (peer_server, peer) = peers(&own, &own, &key).unwrap();
    for server in [https_server(Some(&own), &own, &key).unwrap(), Arc::new(peer_server)] {
        assert!(connects(peer.clone(), "db", &server) && connects(mutual_client(&own, &own, &key).unwrap(), "db", &server));
        assert!(!connects(mutual_client(&own, &other, &other_key).unwrap(), "db", &server));
        assert!(!connects(client(Trust::Authorities(certificates("ca.crt", &own).unwrap())), "db", &server));
    }
}

#[test]
fn a_byte_order_mark_is_skipped() {
    let (own, key) = issue("db", 3000);
    let [own, key] = [own, key].map(|pem| ["\u{feff}".as_bytes(), &pem].concat());
    assert!(connects(mutual_client(&own, &own, &key).unwrap(), "db", &https_server(Some(&own), &own, &key).unwrap()));
}

#[test]
fn a_damaged_ca_is_named() {
    let (own, key) = issue("db", 3000);
    let damaged = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    assert!(mutual_client(damaged, &own, &key).unwrap_err().starts_with("ca.crt: "));
    assert!(https_server(Some(damaged), &own, &key).unwrap_err().starts_with("ca.crt: "));
}

#[test]
fn the_certificate_finds_its_key_among_several() {
    let (own, key) = issue("db", 3000);
    let (_, other) = issue("db", 3000);
    for blocks in [[&own, &key, &other], [&other, &key, &own]] {
        let file: Vec<u8> = blocks.into_iter().flatten().copied().collect();
        https_server(None, &file, &file).unwrap();
    }
    assert!(https_server(None, &own, &other).unwrap_err().starts_with("tls.crt and tls.key"));
    assert_eq!(https_server(None, &own, &key[..80]).unwrap_err(), "tls.key has no unencrypted PEM private key");
}

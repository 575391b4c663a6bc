//! Peers and requests that don't belong to the group.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::harness::{Authority, Job, PATIENCE, Reloadable, wait_until};
use crate::server::HANDSHAKES_MAX;
use crate::tls::worker_name;
use crate::{Config, Error, TlsConfigs, WORKER_NAME};

pub type RawStream = StreamOwned<ClientConnection, TcpStream>;

/// Sends the head of a request to a worker, and returns the status of the reply, if there is one.
pub fn send(job: &Job, worker: usize, tls: Arc<ClientConfig>, request: &str) -> (Option<u16>, RawStream) {
    let socket = TcpStream::connect(job.listeners[worker].local_addr().unwrap()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();

    let mut stream = StreamOwned::new(ClientConnection::new(tls, worker_name()).unwrap(), socket);
    let mut head = String::new();
    let mut byte = [0];
    let _ = stream.write_all(request.as_bytes());

    while !head.ends_with("\r\n\r\n") && stream.read_exact(&mut byte).is_ok() {
        head.push(byte[0].into());
    }

    (head.split(' ').nth(1).map(|status| status.parse().unwrap()), stream)
}

pub fn group_id(job: &Job, worker: usize) -> String {
    job.node(worker).context.group.get().unwrap().id.clone()
}

#[test]
fn a_worker_of_another_job_epoch_or_build_is_refused() {
    let mut job = Job::started(3);
    job.commit(0);

    let changes: [(&str, fn(&mut Config)); 3] = [
        ("worker 2 has job payments, but worker 0 has orders", |config| config.job_uid = "payments".to_owned()),
        ("worker 2 has deploy epoch 2, but worker 0 has 1", |config| config.epoch = 2),
        ("worker 2 has build 1.1, but worker 0 has 1.0", |config| config.build = "1.1".to_owned()),
    ];

    for (text, change) in changes {
        job.stop(2);
        job.start_with(2, change);
        let expected = Some(Error::PeerMismatch(text.to_owned()));
        wait_until(text, || job.refusal(0, 2) == expected && job.node(0).status().last_rejection == expected);
        wait_until("its own refusal", || matches!(job.refusal(2, 0), Some(Error::PeerMismatch(_))));
        let ticket = job.join(0);
        wait_until("a commit", || job.node(1).log().state().members[0].ticket == Some(ticket));
        assert_eq!((job.healthy().len(), job.node(2).status().in_group), (3, false));
    }

    // It has kept its log.
    job.stop(2);
    job.start(2);
    job.commit(2);
    wait_until("the refusal to end", || job.refusal(0, 2).is_none());
}

#[test]
fn swapped_addresses_are_refused() {
    let mut job = Job::new(3);
    job.start_with(0, |config| config.peers.as_mut().unwrap().addresses.swap(1, 2));
    job.start(1);
    job.start(2);
    wait_until("a refusal", || matches!(job.refusal(0, 1), Some(Error::PeerMismatch(text)) if text.contains("found worker 2")));
    assert!(!job.node(0).status().in_group);
    assert!(job.node(0).is_silent(1), "it may be gone for good");
}

#[test]
fn a_certificate_of_another_authority_is_refused_until_it_is_replaced() {
    let mut job = Job::new(2);
    // It trusts the right authority, so that both directions are checked.
    let (certificate, key) = Authority::new().issue(WORKER_NAME);
    let foreign = TlsConfigs::from_pem(job.authority.pem().as_bytes(), certificate.as_bytes(), key.as_bytes()).unwrap();
    let tls = Arc::new(Reloadable(Mutex::new(foreign)));

    job.start(0);
    job.start_with(1, |config| config.peers.as_mut().unwrap().tls = tls.clone());
    wait_until(
        "a refusal",
        || matches!(job.refusal(0, 1), Some(Error::PeerMismatch(text)) if text.contains("TLS handshake failed")),
    );
    wait_until("a rejection", || job.node(0).status().rejected_connections > 0);
    assert!((0..2).all(|worker| !job.node(worker).status().peers[0].reachable));

    *tls.0.lock().unwrap() = job.authority.worker();
    job.commit(1);
}

#[test]
fn a_client_needs_the_certificate_of_a_worker() {
    let job = Job::started(2);
    let builder = || {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(job.authority.pem().as_bytes()).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(tiderace_tls::provider()));
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots)
    };
    let (certificate, key) = job.authority.issue("tiderace-operator");
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
    let operator = builder().with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap()).unwrap();
    let request = "POST /unknown HTTP/1.1\r\n\r\n";
    assert_eq!(send(&job, 0, job.authority.worker().client, request).0, Some(404));
    assert_eq!(send(&job, 0, Arc::new(operator), request).0, None);
    assert_eq!(send(&job, 0, Arc::new(builder().with_no_client_auth()), request).0, None);
    wait_until("two rejections", || job.node(0).status().rejected_connections == 2);

    let own = TlsConfigs::from_pem(job.authority.pem().as_bytes(), certificate.as_bytes(), key.as_bytes());
    assert!(matches!(own, Err(Error::InvalidConfig(text)) if text.contains(WORKER_NAME)));
}

#[test]
fn invalid_requests_are_refused() {
    let mut job = Job::started(2);
    job.commit(0);

    let group = group_id(&job, 0);
    let cases = [
        ("/raft", "other", 0, "content-length: 0\r\n\r\n", 403, "another Raft group"),
        ("/link", "other", 0, "\r\n", 403, "another Raft group"),
        ("/raft", &group, 1, "content-length: 0\r\n\r\n", 403, "for another worker"),
        ("/raft", &group, 0, "content-length: 1000000000\r\n\r\n", 400, "the limit is"),
        ("/raft", &group, 0, "transfer-encoding: chunked\r\n\r\n", 400, "no Content-Length"),
        ("/raft", &group, 0, "content-length: 7\r\n\r\ndamaged", 400, "truncated"),
        ("/link", &group, 0, "tiderace-from: 7\r\ntiderace-run: 1\r\n\r\n", 400, "lacks the worker or run number"),
        ("/greeting", &group, 0, "content-length: 100000\r\n\r\n", 400, "the limit is 65536"),
    ];

    for (path, group, target, rest, status, reason) in cases {
        let request = format!("POST {path} HTTP/1.1\r\ntiderace-group: {group}\r\ntiderace-to: {target}\r\n{rest}");
        assert_eq!(send(&job, 0, job.authority.worker().client, &request).0, Some(status), "{request}");
        let rejection = job.node(0).status().last_rejection.unwrap();
        assert!(rejection.to_string().contains(reason), "{request}: {rejection}");
        assert_eq!(matches!(rejection, Error::BadFrame(_)), status == 400);
    }

    job.commit(1);
    assert_eq!(job.healthy().len(), 2);
}

#[test]
fn unfinished_handshakes_are_limited() {
    let mut job = Job::new(2);
    job.start(0);
    let address = job.listeners[0].local_addr().unwrap();
    let idle: Vec<_> = (0..=HANDSHAKES_MAX).map(|_| TcpStream::connect(address).unwrap()).collect();
    wait_until("a rejection", || job.node(0).status().rejected_connections == 1);
    drop(idle);
    job.start(1);
    job.commit(1);
}

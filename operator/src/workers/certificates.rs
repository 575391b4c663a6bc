//! A job's own certificate authority (CA), and the certificates it issues.
//!
//! ```text
//! JOB-ca          ca.key, ca.crt (one or two: the newest first), tls.key + tls.crt of the operator as a client     no pod mounts it
//! JOB-worker-tls  ca.crt, tls.key + tls.crt of the worker                                                          the worker mounts it
//! ```
//! Everything is renewed at two thirds of its life. When the CA is renewed, the old one stays in `ca.crt` until it ends, so a worker that
//! has not yet read the new file trusts the operator and is trusted: the operator's own certificate is renewed later, by its own age.
//!
//! A certificate is kept only with its own key, and only if `ca.crt` has its issuer: partially written Secrets are repaired.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use tiderace_crds::admin::PEER_NAME;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

use crate::model::names;

/// How long certificates live, seconds.
#[derive(Clone, Copy, Debug)]
pub struct Lifetimes {
    /// The CA.
    pub authority_seconds: u64,
    /// The operator's and the worker's.
    pub leaf_seconds: u64,
}

impl Default for Lifetimes {
    fn default() -> Self {
        // A third of the CA's life must be longer than a leaf's, so that each leaf expires before its issuer.
        Self { authority_seconds: 365 * 86_400, leaf_seconds: 90 * 86_400 }
    }
}

/// Names of keys in the Secrets.
pub const CA_CERTIFICATE: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
pub(crate) const CERTIFICATE: &str = "tls.crt";
pub(crate) const KEY: &str = "tls.key";

/// The two Secrets' contents.
#[derive(Clone, PartialEq, Eq)]
pub struct Issued {
    /// Of `JOB-ca`.
    pub authority: BTreeMap<&'static str, String>,
    /// Of `JOB-worker-tls`.
    pub worker: BTreeMap<&'static str, String>,
}

/// Omits the keys, since debug output ends up in logs.
impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |secret: &BTreeMap<&'static str, String>| secret.keys().copied().collect::<Vec<_>>();
        f.debug_struct("Issued").field("CA", &names(&self.authority)).field("worker", &names(&self.worker)).finish()
    }
}

/// The operator's side of a connection to a worker.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientIdentity {
    /// Trusted CAs, PEM.
    pub authorities: String,
    /// Its own certificate, PEM.
    pub certificate: String,
    /// Its key, PEM.
    pub key: String,
    /// The uid of the target job; workers of another job with the same name refuse the call. Empty if unknown.
    pub job_uid: String,
}

impl ClientIdentity {
    /// Restricts the identity to the worker of the job with this uid.
    #[must_use]
    pub fn for_job(mut self, uid: &str) -> Self {
        uid.clone_into(&mut self.job_uid);
        self
    }
}

/// Omits the key.
impl fmt::Debug for ClientIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientIdentity")
            .field("authorities", &self.authorities)
            .field("certificate", &self.certificate)
            .field("job_uid", &self.job_uid)
            .finish_non_exhaustive()
    }
}

/// Why certificates can't be issued.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// An error from rcgen.
    #[error("cannot issue a certificate: {0}")]
    Issue(#[from] rcgen::Error),
}

/// The entries of a Secret as strings; non-text entries are omitted.
pub type Contents = BTreeMap<String, String>;

/// Whether anything must be issued: something is missing, can't be read, has lived two thirds of its life, or doesn't fit the rest.
#[must_use]
pub fn is_due(ca: Option<&Contents>, worker: Option<&Contents>, now: Timestamp) -> bool {
    let (Some(ca), Some(worker)) = (ca, worker) else { return true };
    let Some(trusted) = ca.get(CA_CERTIFICATE) else { return true };
    worker.get(CA_CERTIFICATE) != Some(trusted)
        || is_old(Some(trusted), now)
        || !is_pair(trusted, ca.get(CA_KEY))
        || !is_good(ca, trusted, now)
        || !is_good(worker, trusted, now)
}

/// Whether a Secret's own certificate can be kept.
fn is_good(contents: &Contents, authorities: &str, now: Timestamp) -> bool {
    contents.get(CERTIFICATE).is_some_and(|certificate| {
        !is_old(Some(certificate), now)
            && is_pair(certificate, contents.get(KEY))
            && is_issued_by(certificate, authorities).unwrap_or(false)
    })
}

/// Whether workers can use a certificate to call each other. Those issued by version 0.1 serve only a single worker.
pub(crate) fn is_valid_for_peers(worker: &Contents) -> bool {
    let suits = |certificate: &X509Certificate<'_>| {
        let is_client = certificate.extended_key_usage().ok().flatten().is_some_and(|usage| usage.value.client_auth);
        let names = certificate.subject_alternative_name().ok().flatten();
        is_client && names.is_some_and(|names| names.value.general_names.contains(&GeneralName::DNSName(PEER_NAME)))
    };
    worker.get(CERTIFICATE).and_then(|pem| with_first(pem, suits)).unwrap_or(false)
}

/// Whether a key matches the first certificate.
fn is_pair(certificate: &str, key: Option<&String>) -> bool {
    let Some(key) = key.and_then(|pem| KeyPair::from_pem(pem).ok()) else { return false };
    with_first(certificate, |certificate| *certificate.public_key().subject_public_key.data == *key.public_key_raw())
        .unwrap_or(false)
}

/// Whether one of `authorities` has signed the first certificate; `None` where something can't be read.
fn is_issued_by(certificate: &str, authorities: &str) -> Option<bool> {
    with_first(certificate, |certificate| {
        Pem::iter_from_buffer(authorities.as_bytes())
            .filter_map(Result::ok)
            .any(|pem| pem.parse_x509().is_ok_and(|ca| certificate.verify_signature(Some(ca.public_key())).is_ok()))
    })
}

fn with_first<T>(pem: &str, read: impl FnOnce(&X509Certificate<'_>) -> T) -> Option<T> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
    pem.parse_x509().ok().map(|certificate| read(&certificate))
}

/// Issues what is missing or due, and keeps the rest.
pub fn issue(
    job: &str,
    namespace: &str,
    ca: Option<&Contents>,
    worker: Option<&Contents>,
    lifetimes: Lifetimes,
    now: Timestamp,
) -> Result<Issued, CertificateError> {
    let get = |contents: Option<&Contents>, key: &str| contents.and_then(|c| c.get(key)).cloned();
    let old_authorities = get(ca, CA_CERTIFICATE);
    let kept_key = get(ca, CA_KEY).and_then(|pem| KeyPair::from_pem(&pem).ok());
    let (authorities, key) = match (old_authorities, kept_key) {
        (Some(pem), Some(key)) if !is_old(Some(&pem), now) && is_pair(&pem, get(ca, CA_KEY).as_ref()) => (pem, key),
        (old, _) => {
            let key = KeyPair::generate()?;
            let new = ca_params(job, namespace, lifetimes.authority_seconds, now).self_signed(&key)?.pem();
            // The previous CA stays trusted; any older one has expired.
            let before = old.as_deref().and_then(first_certificate).filter(|pem| !is_over(pem, now)).unwrap_or_default();
            (format!("{new}{before}"), key)
        }
    };

    let signer = first_certificate(&authorities).unwrap_or_default();
    let issuer = Issuer::from_ca_cert_pem(&signer, &key)?;
    let kept = |contents: Option<&Contents>| {
        contents.filter(|c| is_good(c, &authorities, now)).and_then(|c| Some((c.get(CERTIFICATE)?.clone(), c.get(KEY)?.clone())))
    };
    let own = match kept(ca) {
        Some(pair) => pair,
        None => leaf(
            &issuer,
            FIELD_NAME_OPERATOR,
            vec![FIELD_NAME_OPERATOR.to_owned()],
            vec![ExtendedKeyUsagePurpose::ClientAuth],
            lifetimes,
            now,
        )?,
    };

    let of_worker = match kept(worker) {
        Some(pair) => pair,
        None => {
            let server = names::server_name(job, namespace);
            let pods = format!("*.{}.{namespace}.svc", names::headless_service(job));
            let also = [
                format!("{server}.cluster.local"),
                format!("{pods}.cluster.local"),
                "localhost".to_owned(),
                PEER_NAME.to_owned(),
            ];

            let all = [server.clone(), pods].into_iter().chain(also).collect();
            let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            leaf(&issuer, &server, all, usages, lifetimes, now)?
        }
    };

    let worker = BTreeMap::from([(CA_CERTIFICATE, authorities.clone()), (CERTIFICATE, of_worker.0), (KEY, of_worker.1)]);
    let ca = BTreeMap::from([(CA_CERTIFICATE, authorities), (CA_KEY, key.serialize_pem()), (CERTIFICATE, own.0), (KEY, own.1)]);
    Ok(Issued { authority: ca, worker })
}

/// Issues a server certificate for these names, with its own CA: `(ca.crt, tls.crt, tls.key)`.
pub fn issue_server(
    names: &[String],
    lifetimes: Lifetimes,
    now: Timestamp,
) -> Result<(String, String, String), CertificateError> {
    let key = KeyPair::generate()?;
    let ca = ca_params("webhook", "tiderace", lifetimes.authority_seconds, now).self_signed(&key)?.pem();
    let issuer = Issuer::from_ca_cert_pem(&ca, &key)?;
    let common_name = names.first().map_or("tiderace-webhook", String::as_str);
    let (certificate, key) =
        leaf(&issuer, common_name, names.to_vec(), vec![ExtendedKeyUsagePurpose::ServerAuth], lifetimes, now)?;
    Ok((ca, certificate, key))
}

/// What a pod that handles a snapshot may do with its certificate. Neither can give orders or join the workers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HelperRole<'a> {
    /// Read a pinned checkpoint from the workers.
    Reader,
    /// Serve a snapshot to the workers under this name.
    Server(&'a str),
}

/// Issues the Secret of a pod that handles a snapshot. Returns `None` while the job's CA is missing or broken.
pub(crate) fn issue_helper(
    ca: &Contents,
    role: HelperRole<'_>,
    seconds: u64,
    now: Timestamp,
) -> Result<Option<BTreeMap<&'static str, String>>, CertificateError> {
    let Some((authorities, signer, key)) = signer_of(ca) else { return Ok(None) };
    let (name, usage) = match role {
        HelperRole::Reader => (SNAPSHOT_READER_NAME, ExtendedKeyUsagePurpose::ClientAuth),
        HelperRole::Server(name) => (name, ExtendedKeyUsagePurpose::ServerAuth),
    };
    let lifetimes = Lifetimes { leaf_seconds: seconds, ..Lifetimes::default() };
    let (certificate, key) =
        leaf(&Issuer::from_ca_cert_pem(&signer, &key)?, name, vec![name.to_owned()], vec![usage], lifetimes, now)?;
    Ok(Some(BTreeMap::from([(CA_CERTIFICATE, authorities.clone()), (CERTIFICATE, certificate), (KEY, key)])))
}

/// The trusted CAs, the newest of them, and its key.
fn signer_of(ca: &Contents) -> Option<(&String, String, KeyPair)> {
    let (authorities, key) = ca.get(CA_CERTIFICATE).zip(ca.get(CA_KEY))?;
    let signer = first_certificate(authorities).filter(|signer| is_pair(signer, Some(key)))?;
    Some((authorities, signer, KeyPair::from_pem(key).ok()?))
}

/// The certificate and the key for `spec.serving`: the stored ones until they are due. They are for a server only, so they don't
/// open the admin API. `None` while the job's CA is broken.
pub(crate) fn for_clients(
    job: &str,
    namespace: &str,
    ca: &Contents,
    stored: Option<&Contents>,
    lifetimes: Lifetimes,
    now: Timestamp,
) -> Option<(String, String)> {
    let (authorities, signer, key) = signer_of(ca)?;
    let has_all_names = |(certificate, _): &(String, String)| {
        let chain = tiderace_tls::certificates(CERTIFICATE, certificate.as_bytes()).unwrap_or_default();
        chain.first().is_some_and(|leaf| tiderace_tls::has_name(leaf, &names::readers(job)))
    };

    stored.filter(|stored| is_good(stored, authorities, now)).and_then(server_pair).filter(has_all_names).or_else(|| {
        let services = [names::sql_service(job), names::ingest_service(job), names::readers(job)];
        let spellings = |name: String| {
            [
                format!("{name}.{namespace}.svc"),
                format!("{name}.{namespace}.svc.cluster.local"),
                format!("{name}.{namespace}"),
                name,
            ]
        };

        // `localhost` is for forwarded ports.
        let host = names::sql_host(job, namespace);
        let all = services.into_iter().flat_map(spellings).chain(["localhost".to_owned()]).collect();
        let issuer = Issuer::from_ca_cert_pem(&signer, &key).ok()?;
        leaf(&issuer, &host, all, vec![ExtendedKeyUsagePurpose::ServerAuth], lifetimes, now).ok()
    })
}

/// A Secret's certificate and key, if a worker can serve with them.
pub(crate) fn server_pair(contents: &Contents) -> Option<(String, String)> {
    let (certificate, key) = contents.get(CERTIFICATE).zip(contents.get(KEY))?;
    tiderace_tls::https_server(None, certificate.as_bytes(), key.as_bytes()).ok()?;
    Some((certificate.clone(), key.clone()))
}

/// Whether a server's own certificate must be issued: see [`issue_server`].
#[must_use]
pub fn is_due_server(contents: &Contents, now: Timestamp) -> bool {
    is_old(contents.get(CERTIFICATE), now) || !contents.contains_key(KEY) || !contents.contains_key(CA_CERTIFICATE)
}

/// The operator's identity towards a job's worker, if it was issued.
#[must_use]
pub fn client_identity(ca: &Contents) -> Option<ClientIdentity> {
    Some(ClientIdentity {
        authorities: ca.get(CA_CERTIFICATE)?.clone(),
        certificate: ca.get(CERTIFICATE)?.clone(),
        key: ca.get(KEY)?.clone(),
        job_uid: String::new(),
    })
}

const FIELD_NAME_OPERATOR: &str = "tiderace-operator";
const SNAPSHOT_READER_NAME: &str = "tiderace-snapshot";
/// Certificates are backdated by this much to allow for clock skew between nodes.
const CLOCK_SKEW_SECONDS: i64 = 300;

fn ca_params(job: &str, namespace: &str, seconds: u64, now: Timestamp) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&format!("tiderace {namespace}/{job} {}", now.as_second()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    set_life(&mut params, seconds, now);
    params
}

fn leaf(
    issuer: &Issuer<'_, &KeyPair>,
    common_name: &str,
    names: Vec<String>,
    usages: Vec<ExtendedKeyUsagePurpose>,
    lifetimes: Lifetimes,
    now: Timestamp,
) -> Result<(String, String), CertificateError> {
    let mut params = CertificateParams::new(names)?;
    // An X.509 common name has at most 64 characters; verification uses the alternative names.
    params.distinguished_name = name(&common_name.chars().take(64).collect::<String>());
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages;
    params.use_authority_key_identifier_extension = true;
    set_life(&mut params, lifetimes.leaf_seconds, now);

    let key = KeyPair::generate()?;
    Ok((params.signed_by(&key, issuer)?.pem(), key.serialize_pem()))
}

fn name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name.chars().take(64).collect::<String>());
    name
}

fn set_life(params: &mut CertificateParams, seconds: u64, now: Timestamp) {
    let start = date_time_ymd(1970, 1, 1);
    let at = |second: i64| start + Duration::from_secs(u64::try_from(second).unwrap_or(0));
    params.not_before = at(now.as_second() - CLOCK_SKEW_SECONDS);
    params.not_after = at(now.as_second() + i64::try_from(seconds).unwrap_or(i64::MAX / 2));
}

/// Whether the first certificate has lived two thirds of its life, or can't be read.
fn is_old(pem: Option<&String>, now: Timestamp) -> bool {
    let Some((start, end)) = pem.and_then(|pem| life(pem)) else { return true };
    now.as_second() >= start + (end - start) / 3 * 2
}

fn is_over(pem: &str, now: Timestamp) -> bool {
    life(pem).is_none_or(|(_, end)| now.as_second() >= end)
}

/// The first certificate of a PEM text.
#[must_use]
pub fn first_certificate(pem: &str) -> Option<String> {
    const END: &str = "-----END CERTIFICATE-----";
    let start = pem.find("-----BEGIN CERTIFICATE-----")?;
    let end = pem[start..].find(END)? + start + END.len();
    Some(format!("{}\n", &pem[start..end]))
}

/// The validity period of the first certificate, in Unix seconds.
fn life(pem: &str) -> Option<(i64, i64)> {
    with_first(pem, |certificate| {
        let validity = certificate.validity();
        (validity.not_before.timestamp(), validity.not_after.timestamp())
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    fn at(day: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + day * 86_400).unwrap()
    }

    fn contents(map: &BTreeMap<&'static str, String>) -> Contents {
        map.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect()
    }

    fn renew(old: Option<&Issued>, day: i64) -> Issued {
        let old = old.map(|i| (contents(&i.authority), contents(&i.worker)));
        let (ca, worker) = old.as_ref().map_or((None, None), |(a, w)| (Some(a), Some(w)));
        issue("orders", "shop", ca, worker, Lifetimes::default(), at(day)).unwrap()
    }

    fn due(issued: &Issued, day: i64) -> bool {
        is_due(Some(&contents(&issued.authority)), Some(&contents(&issued.worker)), at(day))
    }

    #[test]
    fn nothing_is_issued_before_it_is_due() {
        let first = renew(None, 0);
        assert!(is_due(None, None, at(0)));
        assert!(!due(&first, 0));
        assert!(!due(&first, 59));
        assert!(due(&first, 61));
        assert_eq!(renew(Some(&first), 59), first);
    }

    /// Version 0.1 issued server certificates only. A single worker keeps one; several workers need a new one.
    #[test]
    fn only_new_certificates_suit_peers() {
        let mut issued = renew(None, 0);
        assert!(is_valid_for_peers(&contents(&issued.worker)) && !is_valid_for_peers(&contents(&issued.authority)));

        let key = KeyPair::from_pem(&issued.authority[CA_KEY]).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&issued.authority[CA_CERTIFICATE], &key).unwrap();
        let names = vec![names::server_name("orders", "shop")];
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let (certificate, key) = leaf(&issuer, "worker", names, usages, Lifetimes::default(), at(0)).unwrap();
        issued.worker.extend([(CERTIFICATE, certificate), (KEY, key)]);
        assert!(!due(&issued, 1) && !is_valid_for_peers(&contents(&issued.worker)));
    }

    #[test]
    fn leaves_are_renewed_and_the_authority_stays() {
        let first = renew(None, 0);
        let second = renew(Some(&first), 61);
        assert_eq!(second.authority["ca.crt"], first.authority["ca.crt"]);
        assert_ne!(second.authority["tls.crt"], first.authority["tls.crt"]);
        assert_ne!(second.worker["tls.crt"], first.worker["tls.crt"]);
        assert!(!due(&second, 61));
    }

    /// Through two years of renewals, peers with yesterday's files and with today's trust each other.
    #[test]
    fn old_and_new_files_trust_each_other_through_every_renewal() {
        let _ = tiderace_tls::provider().install_default();
        let mut old = renew(None, 0);
        let mut authorities = 1;
        for day in 1..730 {
            if !due(&old, day) {
                continue;
            }

            let new = renew(Some(&old), day);
            assert!(!due(&new, day), "day {day}");

            for (trust, stored) in [
                (&old.worker, &new.authority),
                (&new.worker, &old.authority),
                (&old.authority, &new.worker),
                (&new.authority, &old.worker),
            ] {
                assert!(is_trusted(&trust["ca.crt"], &stored["tls.crt"], at(day)), "day {day}");
            }

            if new.authority["ca.crt"] != old.authority["ca.crt"] {
                authorities += 1;
                assert_eq!(new.authority["ca.crt"].matches("BEGIN CERTIFICATE").count(), 2);
            }
            old = new;
        }

        assert!((3..6).contains(&authorities), "{authorities} authorities in two years");
    }

    /// Whether a certificate of `shown` is signed by one of `trusted` and valid at that time.
    fn is_trusted(trusted: &str, stored: &str, now: Timestamp) -> bool {
        use rustls::pki_types::pem::PemObject as _;
        use rustls::pki_types::{CertificateDer, UnixTime};
        use rustls::server::WebPkiClientVerifier;
        use rustls::{RootCertStore, client::WebPkiServerVerifier};

        let mut roots = RootCertStore::empty();
        for der in CertificateDer::pem_slice_iter(trusted.as_bytes()) {
            roots.add(der.unwrap()).unwrap();
        }

        let roots = std::sync::Arc::new(roots);
        let certificate = CertificateDer::from_pem_slice(stored.as_bytes()).unwrap();
        let time = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(now.as_second()).unwrap()));
        let client = WebPkiClientVerifier::builder_with_provider(roots.clone(), tiderace_tls::provider().into()).build().unwrap();
        if client.verify_client_cert(&certificate, &[], time).is_ok() {
            return true;
        }

        use rustls::client::danger::ServerCertVerifier;

        let server = WebPkiServerVerifier::builder_with_provider(roots, tiderace_tls::provider().into()).build().unwrap();
        let name = names::server_name("orders", "shop").try_into().unwrap();
        server.verify_server_cert(&certificate, &[], &name, &[], time).is_ok()
    }

    #[test]
    fn a_secret_that_somebody_broke_is_issued_anew() {
        let first = renew(None, 0);
        for key in ["ca.crt", "ca.key", "tls.crt", "tls.key"] {
            for value in [None, Some("nonsense".to_owned())] {
                let mut ca = contents(&first.authority);
                ca.remove(key);
                if let Some(value) = value {
                    ca.insert(key.to_owned(), value);
                }

                let worker = contents(&first.worker);
                assert!(is_due(Some(&ca), Some(&worker), at(0)), "{key}");

                let new = issue("orders", "shop", Some(&ca), Some(&worker), Lifetimes::default(), at(0)).unwrap();
                assert!(!due(&new, 0), "{key}");
                assert!(is_trusted(&new.worker["ca.crt"], &new.authority["tls.crt"], at(0)), "{key}");
                assert!(is_trusted(&new.authority["ca.crt"], &new.worker["tls.crt"], at(0)), "{key}");
            }
        }
    }

    /// A failed write can leave the two Secrets inconsistent; the next issuance repairs them.
    #[test]
    fn secrets_that_were_written_by_half_are_put_right() {
        let first = renew(None, 0);
        let second = renew(None, 0);
        for (ca, worker) in [(&first, &second), (&second, &first)] {
            let ca = contents(&ca.authority);
            let mut worker = contents(&worker.worker);
            assert!(is_due(Some(&ca), Some(&worker), at(0)));

            // Even where somebody copied the newer CA beside the older certificate.
            for is_copied in [false, true] {
                if is_copied {
                    worker.insert("ca.crt".to_owned(), ca["ca.crt"].clone());
                }
                assert!(is_due(Some(&ca), Some(&worker), at(0)));
                let new = issue("orders", "shop", Some(&ca), Some(&worker), Lifetimes::default(), at(0)).unwrap();
                assert_eq!(new.authority["ca.crt"], ca["ca.crt"], "the CA stays");
                assert!(!due(&new, 0));
                assert!(is_trusted(&new.worker["ca.crt"], &new.authority["tls.crt"], at(0)));
                assert!(is_trusted(&new.authority["ca.crt"], &new.worker["tls.crt"], at(0)));
            }
        }
    }

    #[test]
    fn keys_are_not_printed() {
        let issued = renew(None, 0);
        let identity = client_identity(&contents(&issued.authority)).unwrap();
        for text in [format!("{issued:?}"), format!("{identity:?}")] {
            assert!(!text.contains("PRIVATE KEY") && text.len() > 20, "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let pem = pem_of(&bytes);
            let _ = (life(&pem), is_issued_by(&pem, &pem), is_pair(&pem, Some(&pem)));
        }
    }

    fn pem_of(der: &[u8]) -> String {
        let text = serde_json::to_value(k8s_openapi::ByteString(der.to_vec())).unwrap();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", text.as_str().unwrap())
    }
}

//! TLS by OpenSSL, with the meanings that libpq gives to `sslmode`.

use std::io::{Read, Write};
use std::net::IpAddr;

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslMethod, SslMode, SslOptions, SslStream, SslVerifyMode, SslVersion};
use openssl::x509::verify::X509VerifyFlags;
use openssl::x509::{X509, X509Ref, X509StoreContextRef, X509VerifyResult};
use tiderace_base::error::{Code, Diagnostic, Result};

use crate::fault::{Fault, PgResult};

pub const MODES: &[&str] = &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];
pub const BINDINGS: &[&str] = &["disable", "prefer", "require"];
/// The value of `sslrootcert` that selects the system's CA certificates.
const SYSTEM_ROOTS: &str = "system";
/// `X509_V_ERR_CERT_HAS_EXPIRED`.
const HAS_EXPIRED: i32 = 10;
const PEM_BEGIN: &str = "-----BEGIN";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Disable,
    Allow,
    #[default]
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl Mode {
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::Disable, Self::Allow, Self::Prefer, Self::Require, Self::VerifyCa, Self::VerifyFull];
        MODES.iter().position(|mode| *mode == name).map(|at| all[at])
    }
}

/// Whether a SCRAM login is bound to the server's certificate, so that nobody in between can relay it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Binding {
    Disable,
    #[default]
    Prefer,
    Require,
}

impl Binding {
    pub fn named(name: &str) -> Option<Self> {
        BINDINGS.iter().position(|binding| *binding == name).map(|at| [Self::Disable, Self::Prefer, Self::Require][at])
    }
}

/// Each of the three texts is PEM, or the path of a file with PEM or DER. Files are read for each connection, as certificates are
/// renewed.
#[derive(Clone, Default, PartialEq)]
pub struct Tls {
    pub mode: Mode,
    pub binding: Binding,
    pub roots: Option<String>,
    pub certificate: Option<String>,
    pub key: Option<String>,
}

fn unusable(what: &str, why: impl std::fmt::Display) -> Diagnostic {
    Diagnostic::new(Code::Certificates, format!("cannot use {what}: {why}"))
}

/// OpenSSL's reason for an error, without its source locations.
pub fn reason(stack: &ErrorStack) -> &'static str {
    stack.errors().iter().find_map(openssl::error::Error::reason).unwrap_or("unknown error")
}

enum Encoded {
    /// The blocks, without indentation.
    Pem(Vec<String>),
    Der(Vec<u8>),
}

fn load(what: &str, given: &str) -> Result<Encoded> {
    let bytes = tiderace_tls::read(given).map_err(|e| unusable(what, e))?;
    let text = String::from_utf8_lossy(&bytes);
    let block = |rest: &str| {
        let lines = rest.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
        format!("{PEM_BEGIN} {}\n", lines.collect::<Vec<_>>().join("\n"))
    };
    let blocks: Vec<String> = text.split(PEM_BEGIN).skip(1).map(block).collect();
    Ok(if blocks.is_empty() { Encoded::Der(bytes) } else { Encoded::Pem(blocks) })
}

/// At least one. Other blocks are skipped: a file may also hold the key.
fn certificates(what: &str, given: &str) -> Result<Vec<X509>> {
    let found = match load(what, given)? {
        Encoded::Pem(blocks) => blocks.iter().filter_map(|block| X509::from_pem(block.as_bytes()).ok()).collect(),
        Encoded::Der(der) => Vec::from_iter(X509::from_der(&der).ok()),
    };
    if found.is_empty() { Err(unusable(what, "expected certificates in PEM or DER format")) } else { Ok(found) }
}

fn private_key(given: &str) -> Result<PKey<Private>> {
    // Without the callback, OpenSSL would ask for a passphrase on the terminal.
    let parse = |block: &String| PKey::private_key_from_pem_callback(block.as_bytes(), |_| Ok(0)).ok();
    let found = match load("sslkey", given)? {
        Encoded::Pem(blocks) => blocks.iter().find_map(parse),
        Encoded::Der(der) => PKey::private_key_from_der(&der).ok(),
    };
    found.ok_or_else(|| unusable("sslkey", "expected an unencrypted private key in PEM or DER format"))
}

impl Tls {
    /// `None`: the connection is encrypted, but the server is not verified.
    fn trusted(&self) -> Result<Option<Vec<X509>>> {
        match (self.roots.as_deref(), self.mode) {
            // OpenSSL's own default paths exist only where its configuration files are installed.
            (None | Some(SYSTEM_ROOTS), Mode::VerifyFull) => {
                Ok(Some(tiderace_tls::system_roots().iter().filter_map(|der| X509::from_der(der).ok()).collect()))
            }
            (Some(SYSTEM_ROOTS), _) => Err(unusable("sslrootcert=system", "it requires sslmode verify-full")),
            (Some(given), _) => certificates("sslrootcert", given).map(Some),
            (None, Mode::VerifyCa) => Err(unusable(
                "sslmode verify-ca",
                "it requires sslrootcert, or any publicly signed certificate would be accepted",
            )),
            (None, _) => Ok(None),
        }
    }

    fn identify(&self, context: &mut SslContextBuilder) -> Result<()> {
        let (certificate, key) = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => (certificate, key),
            (None, None) => return Ok(()),
            _ => return Err(unusable("a client certificate", "both sslcert and sslkey are required")),
        };

        for (at, certificate) in certificates("sslcert", certificate)?.into_iter().enumerate() {
            let added = if at == 0 { context.set_certificate(&certificate) } else { context.add_extra_chain_cert(certificate) };
            added.map_err(|e| unusable("sslcert", reason(&e)))?;
        }

        let key = private_key(key)?;
        context.set_private_key(&key).and_then(|()| context.check_private_key()).map_err(|e| unusable("sslkey", reason(&e)))
    }

    /// Runs the handshake on a socket whose server has agreed to it.
    pub fn connect<S: Read + Write>(&self, host: &str, socket: S) -> PgResult<SslStream<S>> {
        let failed = |e: ErrorStack| unusable("TLS", reason(&e));
        let mut context = SslContext::builder(SslMethod::tls_client()).map_err(failed)?;
        context.set_min_proto_version(Some(SslVersion::TLS1_2)).map_err(failed)?;

        // Messages have lengths, so a connection that is cut loses nothing unnoticed.
        context.set_options(SslOptions::IGNORE_UNEXPECTED_EOF);
        context.set_mode(SslMode::AUTO_RETRY | SslMode::ACCEPT_MOVING_WRITE_BUFFER | SslMode::ENABLE_PARTIAL_WRITE);
        context.set_read_ahead(true);

        let trusted = self.trusted()?;
        let verifies = trusted.is_some();
        context.set_verify_callback(if verifies { SslVerifyMode::PEER } else { SslVerifyMode::NONE }, accept_expired_root);

        let store = context.cert_store_mut();
        trusted.into_iter().flatten().try_for_each(|root| store.add_cert(root)).map_err(failed)?;

        // Unlike libpq, trust an intermediate CA without its root: existing jobs may rely on that.
        store.set_flags(X509VerifyFlags::PARTIAL_CHAIN).map_err(failed)?;
        self.identify(&mut context)?;

        let mut session = Ssl::new(&context.build()).map_err(failed)?;
        let host = host.trim_end_matches('.');
        if host.parse::<IpAddr>().is_err() {
            session.set_hostname(host).map_err(failed)?;
        }

        let mut stream = SslStream::new(session, socket).map_err(failed)?;
        if let Err(error) = stream.connect() {
            let verdict = stream.ssl().verify_result();
            return Err(match error.ssl_error() {
                Some(_) if verifies && verdict != X509VerifyResult::OK => {
                    Fault::refused(format!("the server's certificate is not trusted: {}", verdict.error_string()))
                }
                Some(stack) => Fault::refused(format!("the TLS handshake failed: {}", reason(stack))),
                None => Fault::Unavailable(format!("the TLS handshake failed: {error}")),
            });
        }

        if self.mode == Mode::VerifyFull && !stream.ssl().peer_certificate().is_some_and(|found| is_for(&found, host)) {
            return Err(Fault::refused("the server's certificate is not valid for its host name, which verify-full requires"));
        }

        Ok(stream)
    }
}

/// Unlike libpq, ignore the expiry of the trusted CA itself, as RFC 5280 does: existing jobs may rely on that.
fn accept_expired_root(is_valid: bool, check: &mut X509StoreContextRef) -> bool {
    let depth = check.error_depth() as usize;
    let is_root = depth > 0 && check.chain().is_some_and(|chain| chain.len() == depth + 1);
    if is_valid || !is_root || check.error().as_raw() != HAS_EXPIRED {
        return is_valid;
    }
    check.set_error(X509VerifyResult::OK);
    true
}

/// libpq's rule: the common name counts unless there is an alternative name of the host's kind.
fn is_for(certificate: &X509Ref, host: &str) -> bool {
    let address = host.parse().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });

    let mut has_own_kind = false;
    for name in certificate.subject_alt_names().into_iter().flatten() {
        if name.dnsname().is_some_and(|name| covers(name, host)) || address.is_some() && name.ipaddress() == address.as_deref() {
            return true;
        }
        has_own_kind |= if address.is_some() { name.ipaddress().is_some() } else { name.dnsname().is_some() };
    }

    let common = certificate.subject_name().entries_by_nid(Nid::COMMONNAME).next();
    !has_own_kind && common.and_then(|entry| entry.data().to_string().ok()).is_some_and(|name| covers(&name, host))
}

/// A leading `*.` stands for one label.
fn covers(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.").zip(host.split_once('.')) {
        Some((domain, (label, rest))) => !label.is_empty() && domain.eq_ignore_ascii_case(rest),
        None => name.eq_ignore_ascii_case(host),
    }
}

/// The channel binding `tls-server-end-point` (RFC 5929); `None` if the certificate's signature names no hash function.
pub fn end_point<S>(stream: &SslStream<S>) -> Option<Vec<u8>> {
    let certificate = stream.ssl().peer_certificate()?;
    let hash = match certificate.signature_algorithm().object().nid().signature_algorithms()?.digest {
        Nid::MD5 | Nid::SHA1 => MessageDigest::sha256(),
        other => MessageDigest::from_nid(other)?,
    };
    Some(certificate.digest(hash).ok()?.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_one_label() {
        let hosts = ["DB.example.com", "a.db.example.com", "example.com", ".example.com", "db.example.com.evil.test"];
        assert_eq!(hosts.map(|host| covers("*.example.com", host)), [true, false, false, false, false]);
        assert!(covers("db", "DB") && !covers("d*", "db") && !covers("db\0.evil.test", "db"));
    }
}

//! The handshake, and the exchanges of the authentication plugins.

use openssl::rsa::{Padding, Rsa};
use openssl::sha::{sha1, sha256};
use tiderace_base::error::{Code, Diagnostic};

use super::server::TlsMode;
use super::{Attempt, Connection, Cursor, Fault, KEY_RETRIEVAL, Server};

/// Long passwords, protocol 4.1, transactions, secure connections and plugins.
const CAPABILITIES: u32 = 0x1 | 0x200 | 0x2000 | 0x8000 | 0x8_0000;
const TLS: u32 = 0x800;
const UTF8MB4: u8 = 45;
const NONCE_BYTES: usize = 20;
const SHA2: &[u8] = b"caching_sha2_password";
const NATIVE: &[u8] = b"mysql_native_password";
/// More than any plugin needs.
const EXCHANGES_MAX: usize = 8;

struct Greeting {
    version: String,
    offers_tls: bool,
    nonce: Vec<u8>,
}

fn parse_greeting(mut packet: Cursor<'_>) -> Option<Greeting> {
    packet.byte().filter(|protocol| *protocol == 10)?;
    let version = String::from_utf8_lossy(packet.until_nul()?).into_owned();
    let _id = packet.take(4)?;
    let first = packet.take(8)?;
    let _filler = packet.byte()?;
    let capabilities = packet.little(2)?;
    packet.take(16)?;

    let nonce = [first, packet.take(NONCE_BYTES - first.len())?].concat();
    Some(Greeting { version, offers_tls: capabilities as u32 & TLS != 0, nonce })
}

pub(super) fn log_in(mut connection: Connection, server: &Server) -> Attempt<Connection> {
    let Greeting { version, offers_tls, mut nonce } =
        parse_greeting(connection.receive()?).ok_or(Fault::Malformed("greeting"))?;
    if version.contains("MariaDB") || version.starts_with("5.") {
        if server.has_url {
            return Err(Fault::Refused(format!("it has the version {version}, but 'jdbc' needs MySQL 8.0.17 or later")));
        }
        let message = format!("{server} has the version {version}, but 'mysql-cdc' needs MySQL 8.0.17 or later");
        return Err(Diagnostic::new(Code::CaptureNotSetUp, message).hint("read it through Debezium and Kafka instead").into());
    }

    if !offers_tls && server.tls >= TlsMode::Required {
        return Err(Fault::Refused("it does not offer TLS".to_owned()));
    }

    let is_encrypted = offers_tls && server.tls != TlsMode::Disabled;
    let capabilities = CAPABILITIES | if is_encrypted { TLS } else { 0 };
    let header = [&capabilities.to_le_bytes()[..], &(1_u32 << 30).to_le_bytes(), &[UTF8MB4], &[0; 23]].concat();
    if is_encrypted {
        connection.send(&header)?;
        connection = connection.encrypted(server)?;
    }

    let password = server.password.as_bytes();
    let proof = prove(SHA2, password, &nonce)?;
    connection.send(&[&header[..], server.user.as_bytes(), &[0, proof.len() as u8], &proof, SHA2, &[0]].concat())?;

    let terminated = [password, &[0]].concat();
    for _ in 0..EXCHANGES_MAX {
        let answer = match connection.receive()?.0 {
            [0, ..] => return Ok(connection),
            [0xFE, switch @ ..] => {
                let mut switch = Cursor(switch);
                let plugin = switch.until_nul().unwrap_or_default();
                nonce = switch.take(NONCE_BYTES).unwrap_or_default().to_vec();
                prove(plugin, password, &nonce)?
            }
            // The proof was right.
            [1, 3] => continue,
            // The server has no hash of the password in its cache.
            [1, 4] if is_encrypted => terminated.clone(),
            [1, 4] if server.retrieves_key => vec![2],
            [1, 4] => {
                let error = Diagnostic::new(Code::DatabaseRefused, format!("{server} asks for the password, but TLS is off"));
                let setting = if server.has_url {
                    "allowPublicKeyRetrieval=true in the URL".to_owned()
                } else {
                    format!("'{KEY_RETRIEVAL}' = 'true'")
                };
                return Err(error.hint(format!("turn TLS on, or set {setting}")).into());
            }
            [1, key @ ..] if server.retrieves_key => encrypt(&xor(&terminated, &nonce), key).ok_or(Fault::Malformed("key"))?,
            _ => break,
        };
        connection.send(&answer)?;
    }

    Err(Fault::Malformed("answer to the login"))
}

fn prove(plugin: &[u8], password: &[u8], nonce: &[u8]) -> Attempt<Vec<u8>> {
    match plugin {
        SHA2 | NATIVE if password.is_empty() => Ok(Vec::new()),
        SHA2 => Ok(xor(&sha256(password), &sha256(&[&sha256(&sha256(password)), nonce].concat()))),
        NATIVE => Ok(xor(&sha1(password), &sha1(&[nonce, &sha1(&sha1(password))].concat()))),
        // The server names a random plugin for a user that it doesn't know.
        _ => Err(Fault::Denied(format!("the user is unknown, or has the unsupported plugin {}", plugin.escape_ascii()))),
    }
}

fn xor(bytes: &[u8], mask: &[u8]) -> Vec<u8> {
    bytes.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect()
}

fn encrypt(plain: &[u8], pem: &[u8]) -> Option<Vec<u8>> {
    let key = Rsa::public_key_from_pem(pem).ok()?;
    let mut encrypted = vec![0; key.size() as usize];
    key.public_encrypt(plain, &mut encrypted, Padding::PKCS1_OAEP).ok().map(|_| encrypted)
}

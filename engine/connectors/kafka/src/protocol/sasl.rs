//! SASL logins: PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;
use rdkafka::ClientConfig;
use ring::{digest, hmac, pbkdf2};

use super::connection::Connection;
use super::{Failure, versions};
use crate::client::REQUEST;
use crate::login::Login;

/// The first version after which the login is made of requests.
const HANDSHAKE_VERSION: i16 = 1;
/// The share of a session's lifetime after which its connection is replaced, as in Java's client.
const LIFETIME_SHARE: f64 = 0.85;
/// Kafka allows 4096 to 16384. The limit bounds the work that a broker can ask for.
const ITERATIONS_MAX: u32 = 1_000_000;

pub fn authenticate(
    connection: &mut Connection,
    offered: &[ApiVersion],
    config: &ClientConfig,
    login: &Login,
) -> Result<(), Failure> {
    let version = versions::newest(offered, ApiKey::SaslAuthenticate, 0..=1)?;
    let [mechanism, user, password] =
        ["sasl.mechanism", "sasl.username", "sasl.password"].map(|name| config.get(name).unwrap_or_default());
    let handshake = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_string(mechanism.to_owned()));
    if let Some(error) = ResponseError::try_from_code(connection.call(&handshake, HANDSHAKE_VERSION, REQUEST)?.error_code) {
        return Err(Failure::Login(format!("the broker rejected the mechanism {mechanism}: {error}")));
    }

    let mut send = |message: String| exchange(connection, version, message);
    match mechanism {
        "PLAIN" => send(format!("\0{user}\0{password}")).map(drop),
        "SCRAM-SHA-256" => Scram(hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256).log_in(user, password, &nonce()?, send),
        "SCRAM-SHA-512" => Scram(hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512).log_in(user, password, &nonce()?, send),
        "OAUTHBEARER" => {
            let token = login.token().ok_or_else(|| Failure::Network("there is no token yet".to_owned()))?;
            let extensions: String = login.extensions.iter().map(|(name, value)| format!("{name}={value}\x01")).collect();
            // The broker answers only to explain a rejection.
            match send(format!("n,,\x01auth=Bearer {token}\x01{extensions}\x01"))? {
                reason if reason.is_empty() => Ok(()),
                reason => Err(Failure::Login(format!("the broker rejected the token: {reason}"))),
            }
        }
        _ => Err(Failure::Unsupported(format!("unknown SASL mechanism {mechanism}"))),
    }
}

fn exchange(connection: &mut Connection, version: i16, message: String) -> Result<String, Failure> {
    let sent_at = Instant::now();
    let response =
        connection.call(&SaslAuthenticateRequest::default().with_auth_bytes(Bytes::from(message)), version, REQUEST)?;
    if let Some(error) = ResponseError::try_from_code(response.error_code) {
        let reason = response.error_message.map_or_else(|| error.to_string(), |message| message.to_string());
        return Err(Failure::Login(format!("the broker rejected the login: {reason}")));
    }

    let lifetime = u64::try_from(response.session_lifetime_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
    connection.expires_at = lifetime.and_then(|lifetime| sent_at.checked_add(lifetime.mul_f64(LIFETIME_SHARE)));
    Ok(String::from_utf8_lossy(&response.auth_bytes).into_owned())
}

fn nonce() -> Result<String, Failure> {
    let random = ring::rand::generate::<[u8; 24]>(&ring::rand::SystemRandom::new());
    random.map(|bytes| hex::encode(bytes.expose())).map_err(|_| Failure::Login("cannot generate a nonce".to_owned()))
}

struct Scram(hmac::Algorithm, pbkdf2::Algorithm);

impl Scram {
    fn log_in(
        &self,
        user: &str,
        password: &str,
        nonce: &str,
        mut send: impl FnMut(String) -> Result<String, Failure>,
    ) -> Result<(), Failure> {
        let first = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let challenge = send(format!("n,,{first}"))?;
        let (Some(nonces), Some(salt), Some(iterations)) = (
            attribute(&challenge, "r=").filter(|nonces| nonces.starts_with(nonce)),
            attribute(&challenge, "s=").and_then(|salt| STANDARD.decode(salt).ok()),
            attribute(&challenge, "i=").and_then(|count| count.parse::<NonZeroU32>().ok()).filter(|n| n.get() <= ITERATIONS_MAX),
        ) else {
            return Err(Failure::Login("the broker's SCRAM challenge is invalid".to_owned()));
        };

        let hash = self.0.digest_algorithm();
        let mut salted = vec![0; hash.output_len()];
        pbkdf2::derive(self.1, iterations, &salt, password.as_bytes(), &mut salted);

        let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(self.0, key), text.as_bytes());
        let last = format!("c=biws,r={nonces}");
        let transcript = format!("{first},{challenge},{last}");
        let client_key = sign(&salted, "Client Key");
        let signature = sign(digest::digest(hash, client_key.as_ref()).as_ref(), &transcript);
        let proof = Vec::from_iter(client_key.as_ref().iter().zip(signature.as_ref()).map(|(key, signature)| key ^ signature));
        let outcome = send(format!("{last},p={}", STANDARD.encode(proof)))?;
        let server_proof = attribute(&outcome, "v=").and_then(|proof| STANDARD.decode(proof).ok()).unwrap_or_default();

        hmac::verify(&hmac::Key::new(self.0, sign(&salted, "Server Key").as_ref()), transcript.as_bytes(), &server_proof)
            .map_err(|_| Failure::Login("the broker does not know the password: its SCRAM signature is wrong".to_owned()))
    }
}

fn attribute<'a>(message: &'a str, prefix: &str) -> Option<&'a str> {
    message.split(',').find_map(|attribute| attribute.strip_prefix(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_must_prove_that_it_knows_the_password() {
        let failure = |challenge: &str| {
            let mut answers = [challenge, "v=AAAA"].into_iter().map(str::to_owned);
            let scram = Scram(hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256);
            let result = scram.log_in("user", "secret", "ours", |_| Ok(answers.next().unwrap_or_default()));
            result.err().map(|failure| failure.to_string()).unwrap_or_default()
        };
        assert!(failure("r=ours+theirs,s=c2FsdA==,i=1").contains("signature is wrong"));

        for challenge in ["r=theirs,s=c2FsdA==,i=1", "r=ours+theirs,s=c2FsdA==,i=4000000000", "r=ours+theirs,i=1", ""] {
            assert!(failure(challenge).contains("challenge is invalid"), "{challenge}");
        }
    }
}

//! The current roles, and logging in to them.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use pgwire::api::auth::sasl::scram::{SCRAM_ITERATIONS, gen_salted_password};
use ring::hmac;
use ring::rand::SystemRandom;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tokio::sync::watch;

use crate::throttle::{Throttle, WINDOW};
use crate::{Login, Role};

const SALT_BYTES: usize = 16;
/// Characters of a client's role name that messages repeat.
const SHOWN_NAME_MAX: usize = 64;

/// The roles of a job. Clones share them.
#[derive(Clone)]
pub struct Access(Arc<Shared>);

struct Shared {
    /// Salts are derived from names, so that an unknown role has a stable salt like any other.
    salt_key: hmac::Key,
    /// Basic authentication compares HMACs: unlike PBKDF2, that is cheap enough for every request.
    password_key: hmac::Key,
    /// Stands in for the password hashes of an unknown role.
    decoy: [u8; 32],
    accounts: Mutex<HashMap<String, Arc<Account>>>,
    throttle: Mutex<Throttle>,
}

struct Account {
    password_tag: hmac::Tag,
    salted_password: Vec<u8>,
    login: Login,
}

impl Access {
    /// Starts with these roles.
    pub fn new(roles: impl IntoIterator<Item = Role>) -> Self {
        let key = || hmac::Key::new(hmac::HMAC_SHA256, &random_bytes());
        let access = Self(Arc::new(Shared {
            salt_key: key(),
            password_key: key(),
            decoy: random_bytes(),
            accounts: Mutex::default(),
            throttle: Mutex::default(),
        }));
        access.replace(roles);
        access
    }

    /// Replaces all roles. Revokes the logins of those that are gone, have another password or lost a permission.
    pub fn replace(&self, roles: impl IntoIterator<Item = Role>) {
        let mut accounts = lock(&self.0.accounts);
        let mut previous = std::mem::take(&mut *accounts);
        for role in roles.into_iter().filter(|role| !role.password.is_empty()) {
            accounts.entry(role.name.clone()).or_insert_with(|| {
                let is_kept = previous.get(&role.name).is_some_and(|account| self.keeps_logins(account, &role));
                let kept = if is_kept { previous.remove(&role.name) } else { None };
                let account = kept.unwrap_or_else(|| self.new_account(&role));
                account.login.grants.send_replace(Some(role.grants));
                account
            });
        }

        for (role, account) in previous {
            tracing::info!(role, "role was changed or removed; closing its connections");
            account.login.grants.send_replace(None);
        }
    }

    /// Checks a password in constant time. Fails with TR-6000, or with TR-6003 after too many failures.
    pub fn log_in(&self, address: IpAddr, role: &str, password: &str) -> Result<Login> {
        let account = self.account(role);
        let expected = account.as_ref().map_or(&self.0.decoy[..], |account| account.password_tag.as_ref());
        let is_right = hmac::verify(&self.0.password_key, password.as_bytes(), expected).is_ok();
        self.conclude(address, role, "http", account.as_deref().filter(|_| is_right))
    }

    /// Starts a SCRAM-SHA-256 exchange, which looks the same whether or not the role exists.
    /// Fails with TR-6003 after too many failures.
    pub fn scram(&self, address: IpAddr, role: &str) -> Result<ScramAttempt> {
        if lock(&self.0.throttle).is_blocked(address, role, Instant::now()) {
            return Err(throttled());
        }
        Ok(ScramAttempt { access: self.clone(), address, role: role.to_owned(), account: self.account(role) })
    }

    fn account(&self, role: &str) -> Option<Arc<Account>> {
        lock(&self.0.accounts).get(role).cloned()
    }

    fn salt(&self, role: &str) -> Vec<u8> {
        hmac::sign(&self.0.salt_key, role.as_bytes()).as_ref()[..SALT_BYTES].to_vec()
    }

    fn new_account(&self, role: &Role) -> Arc<Account> {
        let salted_password = gen_salted_password(&role.password, &self.salt(&role.name), SCRAM_ITERATIONS);
        Arc::new(Account {
            password_tag: hmac::sign(&self.0.password_key, role.password.as_bytes()),
            salted_password: salted_password.expect("pgwire accepts its own number of iterations"),
            login: Login { role: role.name.as_str().into(), grants: watch::Sender::new(None) },
        })
    }

    fn keeps_logins(&self, account: &Account, role: &Role) -> bool {
        hmac::verify(&self.0.password_key, role.password.as_bytes(), account.password_tag.as_ref()).is_ok()
            && account.login.grants.borrow().as_ref().is_some_and(|grants| role.grants.includes(grants))
    }

    /// Checks the limit and counts the outcome under one lock, so that parallel attempts get no extra guesses.
    fn conclude(&self, address: IpAddr, role: &str, protocol: &str, proven: Option<&Account>) -> Result<Login> {
        let mut throttle = lock(&self.0.throttle);
        let now = Instant::now();
        if throttle.is_blocked(address, role, now) {
            return Err(throttled());
        }

        if let Some(account) = proven.filter(|account| !account.login.is_revoked()) {
            if throttle.succeeded(address, role, protocol, now) {
                tracing::info!(role, %address, protocol, "login succeeded");
            }
            return Ok(account.login.clone());
        }

        let shown: String = role.escape_debug().take(SHOWN_NAME_MAX).collect();
        if throttle.failed(address, role, now) {
            let throttled = throttle.is_blocked(address, role, now);
            tracing::warn!(role = shown, %address, protocol, throttled, "login failed");
        }

        Err(Diagnostic::new(Code::LoginFailed, format!("password authentication failed for role `{shown}`"))
            .hint("check the role's name and password"))
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

/// A SCRAM exchange in progress, with `pgwire`'s default number of iterations.
#[derive(Clone)]
pub struct ScramAttempt {
    access: Access,
    address: IpAddr,
    role: String,
    account: Option<Arc<Account>>,
}

impl ScramAttempt {
    /// The salt to send to the client.
    #[must_use]
    pub fn salt(&self) -> Vec<u8> {
        self.access.salt(&self.role)
    }

    /// What to verify the client's proof against.
    #[must_use]
    pub fn salted_password(&self) -> Vec<u8> {
        self.account.as_ref().map_or(&self.access.0.decoy[..], |account| &account.salted_password).to_vec()
    }

    /// Records the outcome. Call it before answering the client's proof: even a valid one may be refused.
    pub fn finish(self, is_proven: bool) -> Result<Login> {
        self.access.conclude(self.address, &self.role, "postgresql", self.account.as_deref().filter(|_| is_proven))
    }
}

impl fmt::Debug for ScramAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramAttempt").field("address", &self.address).finish_non_exhaustive()
    }
}

/// A password of 128 random bits that needs no quoting in a URL or a shell.
#[must_use]
pub fn random_password() -> String {
    random_bytes()[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn random_bytes() -> [u8; 32] {
    ring::rand::generate(&SystemRandom::new()).expect("every supported system has a random number generator").expose()
}

fn throttled() -> Diagnostic {
    Diagnostic::new(Code::ClientLimit, "too many failed logins from this address")
        .hint(format!("check the role's name and password, and try again in {} seconds", WINDOW.as_secs()))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::throttle::ROLE_FAILURES_MAX;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn reader() -> Role {
        Role::new("app", "secret").select(["a"])
    }

    #[tokio::test]
    async fn logins_gain_permissions_and_are_revoked_by_other_changes() -> Result<()> {
        for roles in [vec![], vec![reader()], vec![Role::new("app", "other").everything()]] {
            let access = Access::new([reader()]);
            let login = access.log_in(HERE, "app", "secret")?;
            assert!(login.may_select("a") && !login.may_select("b") && !login.may_insert("a") && !login.may_monitor());
            access.replace([reader().select(["b"])]);
            assert!(login.may_select("b"));
            let attempt = access.scram(HERE, "app")?;
            access.replace(roles);
            assert!(!login.may_select("a") && attempt.finish(true).is_err());
            assert_eq!(login.revoked().await.code, Code::LoginFailed);
        }

        Ok(())
    }

    #[test]
    fn unknown_roles_look_like_wrong_passwords() -> Result<()> {
        let access = Access::new([reader()]);
        let observe = || Ok::<_, Diagnostic>((access.scram(HERE, "app")?.salt(), access.log_in(HERE, "app", "").err()));
        let known = observe()?;
        for roles in [vec![], vec![Role::new("app", "")]] {
            access.replace(roles);
            assert_eq!(observe()?, known);
        }
        Ok(())
    }

    #[test]
    fn attempts_in_progress_are_throttled_too() -> Result<()> {
        let access = Access::new([reader()]);
        let attempt = access.scram(HERE, "app")?;
        for _ in 0..ROLE_FAILURES_MAX {
            assert!(access.log_in(HERE, "app", "wrong").is_err());
        }
        assert_eq!(attempt.finish(true).err().map(|error| error.code), Some(Code::ClientLimit));
        Ok(())
    }
}

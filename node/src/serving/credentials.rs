//! The roles and the certificate for clients, reloaded when their files change.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum_server::tls_rustls::RustlsConfig;
use rustls::ServerConfig;
use tiderace_access::{Access, Role};
use tiderace_crds::admin::{ROLES_FILE, RoleEntry};
use tiderace_engine::error::{Code, Diagnostic, Result};

use crate::http::tls;

/// What was last loaded from `--serving-directory`.
pub struct Credentials {
    folder: PathBuf,
    pub access: Access,
    pub roles: Vec<RoleEntry>,
    pub tls: RustlsConfig,
    pair: [Vec<u8>; 2],
    /// The errors of the last reload, which are logged once.
    errors: Vec<Diagnostic>,
}

impl Credentials {
    pub fn load(folder: &Path) -> Result<Self> {
        let roles = read_roles(folder)?;
        let pair = read_pair(folder)?;
        let access = Access::new(roles.iter().map(role));
        let tls = RustlsConfig::from_config(server_config(folder, &pair)?);
        Ok(Self { folder: folder.to_owned(), access, roles, tls, pair, errors: Vec::new() })
    }

    /// Returns whether all files are usable. A broken certificate doesn't hold up a revocation.
    pub fn reload(&mut self) -> bool {
        let errors: Vec<_> = [self.reload_roles(), self.reload_certificate()].into_iter().filter_map(Result::err).collect();
        for error in errors.iter().filter(|error| !self.errors.contains(error)) {
            tracing::warn!(code = %error.code, hint = error.hint, "{}; keeping what was loaded before", error.message);
        }
        self.errors = errors;
        self.errors.is_empty()
    }

    /// All servers of a job have the same, and know each other by it.
    pub fn certificate(&self) -> Option<tiderace_tls::Certificate> {
        tiderace_tls::certificates("tls.crt", &self.pair[0]).ok()?.into_iter().next()
    }

    fn reload_roles(&mut self) -> Result<()> {
        let roles = read_roles(&self.folder)?;
        if roles != self.roles {
            self.access.replace(roles.iter().map(role));
            tracing::info!(roles = roles.len(), "reloaded the roles");
            self.roles = roles;
        }
        Ok(())
    }

    fn reload_certificate(&mut self) -> Result<()> {
        let pair = read_pair(&self.folder)?;
        if pair != self.pair {
            self.tls.reload_from_config(server_config(&self.folder, &pair)?);
            tracing::info!("reloaded the certificate for clients");
            self.pair = pair;
        }
        Ok(())
    }
}

fn role(entry: &RoleEntry) -> Role {
    Role::new(&entry.name, &entry.password).select(&entry.select).insert(&entry.insert).monitor(entry.monitor)
}

fn read_roles(folder: &Path) -> Result<Vec<RoleEntry>> {
    // The parser's message could quote a password.
    let position =
        |error: serde_json::Error| format!("{ROLES_FILE} is invalid at line {}, column {}", error.line(), error.column());
    tls::read_file(folder, ROLES_FILE).and_then(|text| serde_json::from_slice(&text).map_err(position)).map_err(|reason| {
        Diagnostic::new(Code::InvalidConfig, format!("cannot load the roles in {}: {reason}", folder.display()))
            .hint(r#"expected a list such as [{"name": "reader", "password": "…", "select": ["totals"]}]"#)
    })
}

fn read_pair(folder: &Path) -> Result<[Vec<u8>; 2]> {
    let read = |name| tls::read_file(folder, name).map_err(|reason| unusable(folder, &reason));
    Ok([read("tls.crt")?, read("tls.key")?])
}

fn server_config(folder: &Path, [certificate, key]: &[Vec<u8>; 2]) -> Result<Arc<ServerConfig>> {
    tiderace_tls::https_server(None, certificate, key).map_err(|reason| unusable(folder, &reason))
}

fn unusable(folder: &Path, reason: &str) -> Diagnostic {
    Diagnostic::new(Code::Certificates, format!("cannot load the certificate for clients in {}: {reason}", folder.display()))
        .hint("the directory must contain tls.crt and an unencrypted tls.key (RSA, P-256, P-384 or Ed25519), both in PEM format")
}

//! Certificates of the admin API and the peer port, reloaded when their files change.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use axum_server::tls_rustls::RustlsConfig;
use rustls::ServerConfig;
use tiderace_cluster::{TlsConfigs, TlsProvider};
use tiderace_engine::error::{Code, Diagnostic};

/// How often the files are checked. The kubelet takes about a minute to update them.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum file size.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The DNS name in the operator's certificate: workers have certificates of the same CA, and give no orders.
const OPERATOR: &str = "tiderace-operator";

/// Whether a client's certificate, which the handshake has verified against the CA, is the operator's.
pub(crate) fn is_operator(certificate: &[u8]) -> bool {
    tiderace_tls::has_name(certificate, OPERATOR)
}

/// The certificates that new connections get.
#[derive(Debug)]
pub struct Certificates {
    folder: PathBuf,
    files: RwLock<Files>,
    config: RustlsConfig,
    counts: RwLock<CertificateCounts>,
    /// Set if the job has several workers.
    peers: OnceLock<Arc<PeerTls>>,
}

/// The certificates that new connections between workers get.
#[derive(Debug)]
struct PeerTls(RwLock<TlsConfigs>);

impl TlsProvider for PeerTls {
    fn current(&self) -> TlsConfigs {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// For the metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct CertificateCounts {
    /// When the current certificates were read, Unix milliseconds.
    pub loaded_ms: i64,
    /// How often changed files could not be used.
    pub failures: u64,
}

/// The contents of the three files.
#[derive(Clone, PartialEq, Eq)]
struct Files {
    ca: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl std::fmt::Debug for Files {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Files")
    }
}

impl Certificates {
    /// Reads `ca.crt`, `tls.crt` and `tls.key` of `folder`.
    pub fn load(folder: &Path) -> Result<Arc<Self>, Diagnostic> {
        let files = Files::read(folder)?;
        let config = files.server_config().map_err(|reason| unusable(folder, &reason))?;
        Ok(Arc::new(Self {
            folder: folder.to_owned(),
            files: RwLock::new(files),
            config: RustlsConfig::from_config(config),
            counts: RwLock::new(CertificateCounts { loaded_ms: crate::clock::now_ms(), failures: 0 }),
            peers: OnceLock::new(),
        }))
    }

    /// The same certificates for connections between workers. From now on, certificates that aren't a worker's are refused.
    pub fn for_peers(&self) -> Result<Arc<dyn TlsProvider>, Diagnostic> {
        let configs = self.files.read().unwrap_or_else(PoisonError::into_inner).peer_configs(&self.folder)?;
        Ok(self.peers.get_or_init(|| Arc::new(PeerTls(RwLock::new(configs)))).clone())
    }

    /// The admin API's TLS configuration, which follows reloads.
    pub fn config(&self) -> RustlsConfig {
        self.config.clone()
    }

    /// For the metrics.
    pub fn counts(&self) -> CertificateCounts {
        *self.counts.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks whether the files changed, and loads them. Invalid ones are refused, and the old ones stay.
    pub fn reload(&self) -> Result<bool, Diagnostic> {
        let files = Files::read(&self.folder)?;
        if *self.files.read().unwrap_or_else(PoisonError::into_inner) == files {
            return Ok(false);
        }

        let config = files.server_config().map_err(|reason| unusable(&self.folder, &reason))?;
        if let Some(peers) = self.peers.get() {
            let configs = files.peer_configs(&self.folder)?;
            *peers.0.write().unwrap_or_else(PoisonError::into_inner) = configs;
        }

        self.config.reload_from_config(config);
        *self.files.write().unwrap_or_else(PoisonError::into_inner) = files;
        self.counts.write().unwrap_or_else(PoisonError::into_inner).loaded_ms = crate::clock::now_ms();
        Ok(true)
    }

    /// Polls the files forever.
    pub async fn follow(self: Arc<Self>) {
        let mut logged: Option<String> = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let this = self.clone();

            // Reading from a volume may block.
            let reloaded = tokio::task::spawn_blocking(move || this.reload()).await;
            match reloaded {
                Ok(Ok(true)) => {
                    logged = None;
                    tracing::info!(folder = %self.folder.display(), "reloaded the certificates");
                }
                Ok(Ok(false)) => logged = None,
                Ok(Err(error)) => {
                    self.counts.write().unwrap_or_else(PoisonError::into_inner).failures += 1;
                    let text = error.to_string();
                    if logged.as_ref() != Some(&text) {
                        tracing::warn!("{text}; keeping the current certificates");
                        logged = Some(text);
                    }
                }
                Err(_) => return,
            }
        }
    }
}

fn unusable(folder: &Path, reason: &str) -> Diagnostic {
    Diagnostic::new(Code::Certificates, format!("cannot load the certificates in {}: {reason}", folder.display()))
        .hint("the directory must contain ca.crt, tls.crt and an unencrypted tls.key, all in PEM format")
}

impl Files {
    fn read(folder: &Path) -> Result<Self, Diagnostic> {
        let read = |name: &str| read_file(folder, name).map_err(|reason| unusable(folder, &reason));
        Ok(Self { ca: read("ca.crt")?, certificate: read("tls.crt")?, key: read("tls.key")? })
    }

    fn peer_configs(&self, folder: &Path) -> Result<TlsConfigs, Diagnostic> {
        TlsConfigs::from_pem(&self.ca, &self.certificate, &self.key).map_err(|error| {
            unusable(folder, &error.to_string())
                .hint("with several workers, tls.crt must be valid for the name tiderace-worker, as a server and as a client")
        })
    }

    /// The handshake refuses clients without a certificate of this CA.
    fn server_config(&self) -> Result<Arc<ServerConfig>, String> {
        tiderace_tls::https_server(Some(&self.ca), &self.certificate, &self.key)
    }
}

/// Reads a file of a mounted Secret.
pub(crate) fn read_file(folder: &Path, name: &str) -> Result<Vec<u8>, String> {
    let path = folder.join(name);
    if std::fs::metadata(&path).is_ok_and(|metadata| metadata.len() > FILE_BYTES_MAX) {
        return Err(format!("{name} is too large"));
    }
    std::fs::read(&path).map_err(|error| format!("{name}: {error}"))
}

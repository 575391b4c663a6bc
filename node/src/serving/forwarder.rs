//! The HTTPS port of a worker that doesn't serve clients, and passes their webhooks on.

use tiderace_engine::error::Result;

use super::credentials::Credentials;
use super::{Listeners, Ports, Upstream};
use crate::config::Config;
use crate::http::listener;

#[derive(Default)]
pub struct Forwarder {
    open: Option<(Ports, Credentials)>,
    upstream: Upstream,
    has_warned: bool,
}

impl Forwarder {
    /// Opens the port if need be, and directs it to the same port of `host`.
    pub fn direct_to(&mut self, host: &str, config: &Config, runtime: &tokio::runtime::Handle) {
        if self.open.is_none()
            && let Err(error) = self.listen(config, runtime)
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(code = %error.code, hint = error.hint, "this worker cannot accept webhooks: {}", error.message);
        }

        if let Some((_, credentials)) = &mut self.open {
            credentials.reload();
            self.upstream.set(&format!("https://{host}:{}", config.serving.https_port), credentials.certificate());
        }
    }

    fn listen(&mut self, config: &Config, runtime: &tokio::runtime::Handle) -> Result<()> {
        let credentials = Credentials::load(&config.serving.serving_directory)?;
        let http = runtime.block_on(listener::bind_std(config.listen_address, config.serving.https_port, "--https-port"))?;
        let listeners = Listeners { sql: None, http, tls: Some(credentials.tls.clone()) };
        self.open = Some((Ports::open(listeners, None, self.upstream.router(credentials.access.clone()))?, credentials));
        Ok(())
    }
}

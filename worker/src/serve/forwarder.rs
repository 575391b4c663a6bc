//! The HTTPS port of a worker that doesn't serve clients, and passes their webhooks on.

use tiderace_engine::error::Result;

use super::credentials::Credentials;
use super::http::listener;
use crate::args::ServeArgs;
use crate::serving::{Listeners, Ports, Upstream};

#[derive(Default)]
pub(super) struct Forwarder {
    open: Option<(Ports, Credentials)>,
    upstream: Upstream,
    has_warned: bool,
}

impl Forwarder {
    /// Opens the port if need be, and directs it to the same port of `host`.
    pub fn direct_to(&mut self, host: &str, flags: &ServeArgs, runtime: &tokio::runtime::Handle) {
        if self.open.is_none()
            && let Err(error) = self.listen(flags, runtime)
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(code = %error.code, hint = error.hint, "this worker cannot accept webhooks: {}", error.message);
        }

        if let Some((_, credentials)) = &mut self.open {
            credentials.reload();
            self.upstream.set(&format!("https://{host}:{}", flags.serving.https_port), credentials.certificate());
        }
    }

    fn listen(&mut self, flags: &ServeArgs, runtime: &tokio::runtime::Handle) -> Result<()> {
        let credentials = Credentials::load(&flags.serving.serving_directory)?;
        let http = runtime.block_on(listener::bind_std(flags.listen_address, flags.serving.https_port, "--https-port"))?;
        let listeners = Listeners { sql: None, http, tls: Some(credentials.tls.clone()) };
        self.open = Some((Ports::open(listeners, None, self.upstream.router(credentials.access.clone()))?, credentials));
        Ok(())
    }
}

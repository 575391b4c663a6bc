//! The validating webhook, which reports manifest errors at `kubectl apply`.
//!
//! It gives early feedback and is not a gate: the API server proceeds without it (`failurePolicy: Ignore`), and reconciliation
//! repeats every check. A job whose image differs from the planner's only gets warnings, since another version may give a
//! different result.

mod autoscale;
mod certificate;
mod review;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::post;
use axum_server::Handle;
use axum_server::tls_rustls::RustlsConfig;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::args::RunArgs;
use crate::controller::context::Context;
use crate::server::listener;
use crate::server::listener::Limits;
use crate::server::webhook::certificate::Source;
use crate::server::webhook::review::validate;

/// How often the certificate is checked.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(60);

fn tls(certificate: &str, key: &str) -> Result<Arc<rustls::ServerConfig>> {
    tiderace_tls::https_server(None, certificate.as_bytes(), key.as_bytes()).map_err(anyhow::Error::msg)
}

/// Serves the webhook until `stop`.
pub async fn serve(args: &RunArgs, context: Arc<Context>, stop: CancellationToken) -> Result<()> {
    let source = Source::of(args, Arc::clone(&context));
    let (certificate, key) = source.read().await?;
    let config = RustlsConfig::from_config(tls(&certificate, &key).context("the webhook's certificate")?);
    let address = SocketAddr::new(args.listen_address, args.webhook_port);
    let router = Router::new()
        .route("/validate-streamingjob", post(validate))
        .layer(DefaultBodyLimit::disable()) // the listener has its own
        .with_state(Arc::clone(&context));

    let handle = Handle::new();
    let served = config.clone();
    let metrics = context.metrics.clone();
    let ended = handle.clone();
    tokio::spawn(async move {
        let server = async {
            let listener = TcpListener::bind(address).await?;
            listener::serve(listener, Some(served), router, ("webhook", Limits::default()), &metrics, ended).await
        };
        if let Err(error) = server.await {
            tracing::error!(%error, %address, "cannot serve the webhook");
        }
    });

    tokio::spawn(async move {
        let mut current = certificate;
        loop {
            tokio::select! {
                () = stop.cancelled() => return handle.graceful_shutdown(Some(Duration::from_secs(5))),
                () = tokio::time::sleep(CERTIFICATE_INTERVAL) => {}
            }

            match source.read().await {
                Ok((certificate, key)) if certificate != current => match tls(&certificate, &key) {
                    Ok(new) => {
                        config.reload_from_config(new);
                        current = certificate;
                    }
                    Err(error) => tracing::warn!(%error, "cannot use the webhook's new certificate"),
                },
                Ok(_) => {}
                Err(error) => tracing::warn!(%error, "cannot read the webhook's certificate"),
            }
        }
    });

    Ok(())
}

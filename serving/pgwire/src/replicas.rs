//! The route from which readers copy the views.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use tiderace_access::HttpError;
use tokio::sync::mpsc;

use crate::activity::Work;
use crate::limits::WRITE_TIMEOUT;
use crate::server::Server;

/// Where [`Server::router`] serves the stream for a [`Follower`](tiderace_views::Follower).
pub const REPLICA_PATH: &str = "/v1/replica";
const QUEUED_FRAMES_MAX: usize = 4;

pub(crate) async fn replicate(State(server): State<Server>, request: Parts) -> Result<Body, HttpError> {
    let (reader, slot) = server.admit(server.access.authenticate(&request)?).map_err(|error| error.diagnostic)?;
    let catalog = reader.catalog;
    let (sender, mut receiver) = mpsc::channel(QUEUED_FRAMES_MAX);
    tokio::spawn(async move {
        let _listed = catalog.begin(Work::Reader);
        let mut frames = catalog.run.views.replicate(&catalog.run.name, |view| catalog.login.may_select(view));
        let failed = |error: &_| tracing::warn!(%error, "cannot send the views to a reader");
        let send = async {
            while let Ok(frame) = frames.next().await.inspect_err(failed)
                && sender.send_timeout(frame, WRITE_TIMEOUT).await.is_ok()
                // In a reader, views are replaced while the connections go on.
                && (catalog.run.ended.is_cancelled() || !catalog.run.replaced.is_cancelled())
            {}
        };

        tokio::select! {
            _ = catalog.closed() => {}
            () = send => {}
        }
        drop(slot);
    });

    Ok(Body::from_stream(futures::stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|frame| frame.map(Ok::<_, Infallible>))
    })))
}

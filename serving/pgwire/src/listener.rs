//! Accepts connections, and takes each from its login to its end.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tiderace_base::error::Code;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::{Error, Result};
use crate::limits::{LOGIN_TIMEOUT, LOGINS_MAX};
use crate::login::{self, Admitted, Tls};
use crate::server::Server;
use crate::session::Session;
use crate::wire::Wire;

/// Of TLS and of HTTP/2. PostgreSQL's first byte is 0.
const OTHER_FIRST_BYTES: [u8; 2] = [0x16, b'P'];
const ACCEPT_RETRY: Duration = Duration::from_secs(1);
/// Frees the slot of a client whose machine has vanished.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(60));

impl Server {
    /// Serves clients until the future is dropped. With `tls`, connections without TLS are refused.
    pub async fn serve(&self, listener: TcpListener, tls: Option<Tls>) {
        let mut connections = JoinSet::new();
        // Dropping a sender ends its login, so idle sockets can't keep real clients out.
        let mut logins: VecDeque<oneshot::Sender<()>> = VecDeque::new();

        // Their calls take the slots, so idle ones need a limit of their own.
        let others = Arc::new(Semaphore::new(self.connections_max() + LOGINS_MAX));
        loop {
            let accepted = listener.accept().await.inspect_err(|error| tracing::warn!(%error, "cannot accept a SQL connection"));
            let Ok((socket, peer)) = accepted else {
                sleep(ACCEPT_RETRY).await;
                continue;
            };

            while connections.try_join_next().is_some() {}
            logins.retain(|login| !login.is_closed());
            if logins.len() == LOGINS_MAX {
                logins.pop_front();
            }

            let (login, evicted) = oneshot::channel();
            logins.push_back(login);
            connections.spawn(connection(self.clone(), socket, peer.ip(), tls.clone(), evicted, others.clone()));
        }
    }
}

async fn connection(
    server: Server,
    socket: TcpStream,
    address: IpAddr,
    tls: Option<Tls>,
    mut evicted: oneshot::Receiver<()>,
    others: Arc<Semaphore>,
) {
    if socket.set_nodelay(true).and_then(|()| SockRef::from(&socket).set_tcp_keepalive(&KEEPALIVE)).is_err() {
        return;
    }

    let deadline = Instant::now() + LOGIN_TIMEOUT;
    let mut first = [0];
    tokio::select! {
        _ = timeout_at(deadline, socket.peek(&mut first)) => {}
        _ = &mut evicted => return,
    }

    if let Some(accept) = server.other_protocol.filter(|_| OTHER_FIRST_BYTES.contains(&first[0])) {
        let rest = tokio::select! {
            rest = timeout_at(deadline, accept(server, socket, tls)) => rest.ok().flatten(),
            _ = evicted => None,
        };
        if let Some((rest, _permit)) = rest.zip(others.try_acquire_owned().ok()) {
            rest.await;
        }
        return;
    }

    let admitted = tokio::select! {
        admitted = admit(&server, Wire::new(socket), address, tls, deadline) => admitted,
        _ = evicted => None,
    };
    let Some((mut wire, (reader, _slot))) = admitted else { return };

    let catalog = reader.catalog.clone();
    let backend = server.backends.register(catalog.login.role(), address);
    let outcome: Result<()> = tokio::select! {
        biased;
        error = catalog.closed() => Err(error),
        () = backend.terminated.cancelled() => Err(terminated()),
        outcome = Session::new(&mut wire, reader, &backend).run() => outcome,
    };
    drop(backend);

    if let Err(error) = &outcome
        && error.diagnostic.code == Code::ClientLimit
    {
        tracing::warn!(%address, role = catalog.login.role(), error = %error.diagnostic, "closed a SQL connection");
    }
    drop(catalog);
    wire.close(outcome.err()).await;
}

fn terminated() -> Error {
    Error::new(Code::QueryCanceled, "the connection was ended by pg_terminate_backend").state("57P01").fatal()
}

async fn admit(
    server: &Server,
    mut wire: Wire,
    address: IpAddr,
    tls: Option<Tls>,
    deadline: Instant,
) -> Option<(Wire, Admitted)> {
    let late = |_| Error::limit(format!("the login took longer than {} seconds", LOGIN_TIMEOUT.as_secs()), "connect again");
    match timeout_at(deadline, login::log_in(server, &mut wire, address, tls)).await.map_err(late).flatten() {
        Ok(Some(admitted)) => Some((wire, admitted)),
        other => {
            wire.close(other.err()).await;
            None
        }
    }
}

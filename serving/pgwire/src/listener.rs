//! Accepts connections, and takes each from its login to its end.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tiderace_base::error::Code;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::error::{Error, Result};
use crate::limits::{LOGIN_TIMEOUT, LOGINS_MAX};
use crate::login::{self, Admitted, Tls};
use crate::server::Server;
use crate::session::Session;
use crate::wire::Wire;

const ACCEPT_RETRY: Duration = Duration::from_secs(1);
/// Frees the slot of a client whose machine has vanished.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(60));

impl Server {
    /// Serves clients until the future is dropped. With `tls`, connections without TLS are refused.
    pub async fn serve(&self, listener: TcpListener, tls: Option<Tls>) {
        let mut connections = JoinSet::new();
        // Dropping a sender ends its login, so idle sockets can't keep real clients out.
        let mut logins: VecDeque<oneshot::Sender<()>> = VecDeque::new();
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
            connections.spawn(connection(self.clone(), socket, peer.ip(), tls.clone(), evicted));
        }
    }
}

async fn connection(server: Server, socket: TcpStream, address: IpAddr, tls: Option<Tls>, evicted: oneshot::Receiver<()>) {
    if socket.set_nodelay(true).and_then(|()| SockRef::from(&socket).set_tcp_keepalive(&KEEPALIVE)).is_err() {
        return;
    }
    let admitted = tokio::select! {
        admitted = admit(&server, Wire::new(socket), address, tls) => admitted,
        _ = evicted => None,
    };
    let Some((mut wire, (reader, _slot))) = admitted else { return };
    let (catalog, (key, cancels)) = (reader.catalog.clone(), server.register_cancel());
    let outcome: Result<()> = tokio::select! {
        biased;
        error = catalog.closed() => Err(error),
        outcome = Session::new(&mut wire, reader).run(key, cancels) => outcome,
    };
    if let Err(error) = &outcome
        && error.diagnostic.code == Code::ClientLimit
    {
        tracing::warn!(%address, role = catalog.login.role(), error = %error.diagnostic, "closed a SQL connection");
    }
    drop(catalog);
    wire.close(outcome.err()).await;
}

async fn admit(server: &Server, mut wire: Wire, address: IpAddr, tls: Option<Tls>) -> Option<(Wire, Admitted)> {
    let late = |_| Error::limit(format!("the login took longer than {} seconds", LOGIN_TIMEOUT.as_secs()), "connect again");
    match timeout(LOGIN_TIMEOUT, login::log_in(server, &mut wire, address, tls)).await.map_err(late).flatten() {
        Ok(Some(admitted)) => Some((wire, admitted)),
        other => {
            wire.close(other.err()).await;
            None
        }
    }
}

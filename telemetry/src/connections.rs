//! Limits the connections of a port. At the limit, the client with the most connections loses its oldest idle one, so that no
//! client can starve the kubelet's probes.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// The connections of a port.
#[derive(Clone, Debug)]
pub struct Connections {
    all: Arc<Mutex<Vec<Arc<Connection>>>>,
    max: usize,
}

/// An open connection.
#[derive(Debug)]
struct Connection {
    peer: IpAddr,
    /// A request is being answered.
    is_busy: AtomicBool,
    closed: Notify,
}

/// A connection's slot, freed when this is dropped.
#[derive(Debug)]
pub struct Place {
    all: Connections,
    own: Arc<Connection>,
}

impl Connections {
    /// Allows up to `max` connections.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { all: Arc::default(), max: max.max(1) }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Connection>>> {
        // Entries are added and removed atomically, so poisoning is harmless.
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a new connection. At the limit, the oldest idle one of the address with most connections is closed. Returns `None` if
    /// none is idle.
    #[must_use]
    pub fn take_in(&self, peer: IpAddr) -> Option<Place> {
        let peer = peer.to_canonical();
        let mut all = self.lock();
        if all.len() >= self.max {
            let of_peer = |peer| all.iter().filter(|one| one.peer == peer).count();
            let idle = all.iter().enumerate().filter(|(_, one)| !one.is_busy.load(Ordering::Relaxed));
            // `max_by_key` returns the last maximum, so iterate in reverse to get the oldest.
            let (at, _) = idle.rev().max_by_key(|(_, one)| of_peer(one.peer))?;
            all.remove(at).closed.notify_one();
        }

        let own = Arc::new(Connection { peer, is_busy: AtomicBool::new(false), closed: Notify::new() });
        all.push(own.clone());
        drop(all);
        Some(Place { all: self.clone(), own })
    }

    /// Whether there are no connections.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }
}

impl Place {
    /// Returns when the connection is evicted.
    pub async fn closed(&self) {
        self.own.closed.notified().await;
    }

    /// Sets whether a request is being answered.
    fn set_busy(&self, is_busy: bool) {
        self.own.is_busy.store(is_busy, Ordering::Relaxed);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.all.lock().retain(|one| !Arc::ptr_eq(one, &self.own));
    }
}

/// A guard that marks the connection as busy with a request.
#[derive(Debug)]
pub struct Answering(Arc<Place>);

impl Answering {
    /// Marks the connection as busy.
    #[must_use]
    pub fn begin(place: Arc<Place>) -> Self {
        place.set_busy(true);
        Self(place)
    }
}

impl Drop for Answering {
    fn drop(&mut self) {
        self.0.set_busy(false);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn peers(all: &Connections) -> Vec<u8> {
        all.lock().iter().map(|one| one.peer.to_string().rsplit('.').next().unwrap().parse().unwrap()).collect()
    }

    #[test]
    fn who_has_most_gives_way() {
        let all = Connections::new(4);
        let take_in = |last: u8| all.take_in(IpAddr::from([10, 0, 0, last]));
        let crowd: Vec<_> = (0..3).map(|_| take_in(1).unwrap()).collect();
        crowd[0].set_busy(true);

        let other = take_in(2).unwrap();
        let kubelet = take_in(3).unwrap();
        assert_eq!(peers(&all), [1, 1, 2, 3]);

        let more = [take_in(1).unwrap(), take_in(1).unwrap()];
        assert_eq!(peers(&all), [1, 2, 3, 1], "the one that is being answered stays");
        let fourth = take_in(4).unwrap();
        assert_eq!(peers(&all), [1, 2, 3, 4]);

        let fifth = take_in(5).unwrap();
        assert_eq!(peers(&all), [1, 3, 4, 5], "of equals the oldest idle one");
        drop((crowd, kubelet, more, fourth, fifth, other));
        assert!(all.is_empty());
    }

    #[test]
    fn nobody_who_is_being_answered_gives_way() {
        let all = Connections::new(2);
        let peer = IpAddr::from([10, 0, 0, 1]);
        let both = [all.take_in(peer).unwrap(), all.take_in(peer).unwrap()];
        for place in &both {
            place.set_busy(true);
        }
        assert!(all.take_in(peer).is_none());

        both[1].set_busy(false);
        assert!(all.take_in(peer).is_some());
    }
}

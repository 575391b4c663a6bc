//! TCP and `epoll` in memory. Nothing reaches the kernel's network.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::c_int;
use std::io::Read as _;
use std::net::SocketAddrV4;
use std::sync::{Mutex, MutexGuard};

use libc::{EAGAIN, ECONNRESET, EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP, epoll_event};

use super::process;
use super::scheduler::{self, Event, NEVER, ProcessId};

static NETWORK: Mutex<Network> = Mutex::new(Network {
    latency_us_max: 0,
    cuts: Vec::new(),
    descriptors: BTreeMap::new(),
    objects: BTreeMap::new(),
    created: 0,
});

/// Holds traffic between two hosts back until it is [healed](Network::heal), as TCP would send it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// What the first sends to the second.
    Packets(usize, usize),
    /// Both directions of the connections that the first opens, as a firewall does.
    Connections(usize, usize),
}

pub struct Network {
    pub latency_us_max: u64,
    pub cuts: Vec<Cut>,
    descriptors: BTreeMap<c_int, usize>,
    objects: BTreeMap<usize, Object>,
    created: usize,
}

/// A socket, an `eventfd` or an `epoll` instance.
#[derive(Default)]
struct Object {
    owner: ProcessId,
    host: usize,
    address: Option<SocketAddrV4>,
    peer: Option<Peer>,
    inbox: VecDeque<Segment>,
    watcher: Option<Watcher>,
}

/// The `epoll` instance that an object was last added to, by which descriptor, and the token to report.
#[derive(Clone, Copy)]
struct Watcher {
    epoll: usize,
    descriptor: c_int,
    token: u64,
}

#[derive(Clone, Copy)]
struct Peer {
    object: usize,
    host: usize,
    is_server: bool,
}

struct Segment {
    at_us: u64,
    content: Content,
    is_reported: bool,
}

#[derive(PartialEq)]
enum Content {
    Connection(usize),
    Connected,
    Data(VecDeque<u8>),
    End,
    Reset,
}

pub fn network() -> MutexGuard<'static, Network> {
    NETWORK.lock().unwrap()
}

/// The object behind a descriptor, if it is simulated.
pub(super) fn object_of(descriptor: c_int) -> Option<usize> {
    network().descriptors.get(&descriptor).copied()
}

/// Waits for events, which are edge-triggered as `mio` asks for them.
pub(super) fn poll(epoll: usize, events_max: usize, deadline_us: u64) -> Vec<epoll_event> {
    loop {
        let now_us = scheduler::now_us();
        let mut next_us = deadline_us;
        let mut events = Vec::new();
        for object in network().objects.values_mut() {
            let Some(Watcher { token, .. }) =
                object.watcher.filter(|watcher| watcher.epoll == epoll && events.len() < events_max)
            else {
                continue;
            };

            let mut flags = 0;
            for segment in object.inbox.iter_mut().filter(|segment| !segment.is_reported) {
                next_us = next_us.min(segment.at_us);
                segment.is_reported = segment.at_us <= now_us;
                flags |= match segment.content {
                    _ if !segment.is_reported => 0,
                    Content::Connection(_) | Content::Data(_) => EPOLLIN,
                    Content::Connected => EPOLLOUT,
                    Content::End => EPOLLIN | EPOLLRDHUP,
                    Content::Reset => EPOLLIN | EPOLLOUT | EPOLLERR | EPOLLHUP,
                };
            }

            events.extend((flags != 0).then_some(epoll_event { events: flags as u32, u64: token }));
        }

        if !events.is_empty() || now_us >= deadline_us {
            return events;
        }

        scheduler::wait(Some(Event::Poll(epoll)), next_us);
    }
}

impl Network {
    /// Ends all cuts, and delivers what they have held back.
    pub fn heal(&mut self) {
        self.cuts.clear();
        let at_us = scheduler::now_us() + 2 * self.latency_us_max;
        for object in self.objects.values_mut() {
            for segment in object.inbox.iter_mut().filter(|segment| segment.at_us == NEVER) {
                segment.at_us = at_us;
            }
            object.wake(at_us);
        }
    }

    /// Resets all connections between two hosts; returns whether there were any.
    pub fn reset(&mut self, hosts: [usize; 2]) -> bool {
        let is_between = |object: &&mut Object| {
            object.peer.is_some_and(|peer| [[object.host, peer.host], [peer.host, object.host]].contains(&hosts))
        };

        let mut has_any = false;
        for object in self.objects.values_mut().filter(is_between) {
            object.inbox.clear();
            object.deliver(scheduler::now_us(), Content::Reset);
            has_any = true;
        }

        has_any
    }

    fn add(&mut self, object: Object) -> usize {
        self.created += 1;
        self.objects.insert(self.created, object);
        self.created
    }

    fn get(&mut self, object: usize) -> &mut Object {
        self.objects.get_mut(&object).unwrap()
    }

    /// Lets a real descriptor stand for `object`, or for a new one.
    pub(super) fn open(&mut self, descriptor: c_int, object: Option<usize>) -> c_int {
        self.close(descriptor);
        let new = Object { owner: scheduler::process(), host: process::host(), ..Object::default() };
        let object = object.unwrap_or_else(|| self.add(new));
        self.descriptors.insert(descriptor, object);
        descriptor
    }

    pub(super) fn close(&mut self, descriptor: c_int) {
        if let Some(object) =
            self.descriptors.remove(&descriptor).filter(|object| !self.descriptors.values().any(|other| other == object))
        {
            self.remove(object, false);
        }
    }

    /// `is_silent`: its host is gone too, so peers notice only when they send.
    pub(super) fn close_all_of(&mut self, process: ProcessId, is_silent: bool) {
        while let Some((&object, _)) = self.objects.iter().find(|(_, object)| object.owner == process) {
            self.descriptors.retain(|_, other| *other != object);
            self.remove(object, is_silent);
        }
    }

    fn remove(&mut self, object: usize, is_silent: bool) {
        if !is_silent {
            self.shut_down(object);
        }
        for segment in self.objects.remove(&object).unwrap().inbox {
            if let Content::Connection(unaccepted) = segment.content {
                self.remove(unaccepted, is_silent);
            }
        }
    }

    /// Returns whether the address was free.
    pub(super) fn bind(&mut self, socket: usize, address: SocketAddrV4) -> bool {
        let is_free = self.objects.values().all(|object| object.address != Some(address));
        if is_free {
            self.get(socket).address = Some(address);
        }
        is_free
    }

    pub(super) fn address(&mut self, socket: usize) -> Option<SocketAddrV4> {
        self.get(socket).address
    }

    fn arrival_us(&self, from: usize, to: Peer) -> u64 {
        let connection = if to.is_server { Cut::Connections(from, to.host) } else { Cut::Connections(to.host, from) };
        if self.cuts.contains(&connection) || self.cuts.contains(&Cut::Packets(from, to.host)) {
            return NEVER;
        }
        scheduler::now_us() + scheduler::random(|random| random.within(1..=if from == to.host { 1 } else { self.latency_us_max }))
    }

    pub(super) fn connect(&mut self, socket: usize, address: SocketAddrV4) {
        let client = Peer { object: socket, host: self.get(socket).host, is_server: false };
        let Some((&listener, &Object { owner, host, .. })) =
            self.objects.iter().find(|(_, object)| object.address == Some(address))
        else {
            return self.get(socket).deliver(scheduler::now_us(), Content::Reset);
        };

        let server =
            Peer { object: self.add(Object { owner, host, peer: Some(client), ..Object::default() }), host, is_server: true };
        let at_us = self.arrival_us(client.host, server).max(self.arrival_us(host, client));
        self.get(listener).deliver(at_us, Content::Connection(server.object));
        self.get(socket).peer = Some(server);
        self.get(socket).deliver(at_us, Content::Connected);
    }

    pub(super) fn pair(&mut self, [a, b]: [usize; 2]) {
        for (own, object) in [(a, b), (b, a)] {
            self.get(own).peer = Some(Peer { object, host: process::host(), is_server: false });
        }
    }

    pub(super) fn is_refused(&mut self, socket: usize) -> bool {
        self.get(socket).peer.is_none()
    }

    pub(super) fn accept(&mut self, listener: usize) -> Option<usize> {
        let inbox = &mut self.get(listener).inbox;
        let due = inbox.iter().position(|segment| segment.at_us <= scheduler::now_us())?;
        if let Content::Connection(socket) = inbox.remove(due)?.content { Some(socket) } else { None }
    }

    /// Never blocks.
    pub(super) fn send(&mut self, object: usize, data: Vec<u8>) {
        let own = self.get(object);
        if own.peer.is_none() {
            // An `eventfd`, which nobody reads.
            own.inbox.clear();
            own.deliver(scheduler::now_us(), Content::Data(data.into()));
        } else if !data.is_empty() {
            self.transmit(object, Content::Data(data.into()));
        }
    }

    pub(super) fn shut_down(&mut self, socket: usize) {
        self.transmit(socket, Content::End);
    }

    fn transmit(&mut self, socket: usize, content: Content) {
        let Object { host, peer: Some(peer), .. } = *self.get(socket) else { return };
        let at_us = self.arrival_us(host, peer);
        let (to, content) =
            if self.objects.contains_key(&peer.object) { (peer.object, content) } else { (socket, Content::Reset) };
        let to = self.get(to);
        to.deliver(at_us.max(to.inbox.back().map_or(0, |last| last.at_us)), content);
    }

    pub(super) fn receive(&mut self, socket: usize, buffer: &mut [u8]) -> Result<usize, c_int> {
        let inbox = &mut self.get(socket).inbox;
        let mut filled = 0;
        while let Some(segment) =
            inbox.front_mut().filter(|segment| segment.at_us <= scheduler::now_us() && filled < buffer.len())
        {
            match &mut segment.content {
                Content::Data(data) if !data.is_empty() => filled += data.read(&mut buffer[filled..]).unwrap(),
                Content::Reset if filled == 0 => return Err(ECONNRESET),
                Content::End | Content::Reset => return Ok(filled),
                _ => drop(inbox.pop_front()),
            }
        }

        if filled == 0 { Err(EAGAIN) } else { Ok(filled) }
    }

    pub(super) fn unwatch(&mut self, object: usize, descriptor: c_int) {
        self.get(object).watcher.take_if(|watcher| watcher.descriptor == descriptor);
    }

    pub(super) fn watch(&mut self, object: usize, epoll: usize, descriptor: c_int, token: u64) {
        let object = self.get(object);
        object.watcher = Some(Watcher { epoll, descriptor, token });
        for segment in &mut object.inbox {
            segment.is_reported = false;
        }

        if object.peer.is_some() && object.inbox.front().is_none_or(|first| first.content != Content::Connected) {
            object.inbox.push_front(Segment { at_us: 0, content: Content::Connected, is_reported: false });
        }
        object.wake(scheduler::now_us());
    }
}

impl Object {
    fn deliver(&mut self, at_us: u64, content: Content) {
        self.inbox.push_back(Segment { at_us, content, is_reported: false });
        self.wake(at_us);
    }

    fn wake(&self, at_us: u64) {
        if let Some(Watcher { epoll, .. }) = self.watcher {
            scheduler::bring_forward(Event::Poll(epoll), at_us);
        }
    }
}

//! A loopback proxy that delays a client's requests, as a broken network does. The tests of the connector crates include this file.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const HOST: &str = "127.0.0.1";
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
struct State {
    trigger: OnceLock<&'static str>,
    is_triggered: AtomicBool,
    is_released: AtomicBool,
    is_answered: AtomicBool,
}

pub struct Proxy {
    pub port: u16,
    state: Arc<State>,
}

fn wait_for(flag: &AtomicBool) {
    let since = Instant::now();
    while !flag.load(SeqCst) {
        assert!(since.elapsed() < TIMEOUT, "timed out waiting in the proxy");
        std::thread::sleep(Duration::from_millis(5));
    }
}

impl Proxy {
    pub fn start(server_port: u16) -> Self {
        Self::changing(server_port, |_| {})
    }

    /// `change` gets each piece of a response before the client does.
    pub fn changing(server_port: u16, change: impl Fn(&mut [u8]) + Send + Sync + 'static) -> Self {
        let change = Arc::new(change);
        let listener = TcpListener::bind((HOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::<State>::default();
        let shared = state.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect((HOST, server_port)) else { continue };
                let from = client.try_clone().unwrap();
                let to = server.try_clone().unwrap();
                let is_held = Arc::<AtomicBool>::default();
                let state = shared.clone();
                let held = is_held.clone();
                std::thread::spawn(move || requests(from, to, &state, &held));
                let state = shared.clone();
                let change = change.clone();
                std::thread::spawn(move || responses(server, client, [server_port, port], &state, &is_held, &*change));
            }
        });

        Self { port, state }
    }

    /// Runs `send`, and returns when a request with this text has arrived. That and all later ones are held.
    pub fn hold(&self, text: &'static str, send: impl FnOnce()) {
        self.state.trigger.set(text).unwrap();
        send();
        wait_for(&self.state.is_triggered);
    }

    /// Delivers the held requests, even if their client is gone. Returns when the server has dealt with the first.
    pub fn release(&self) {
        self.state.is_released.store(true, SeqCst);
        wait_for(&self.state.is_answered);
    }
}

fn requests(mut client: TcpStream, mut server: TcpStream, state: &State, is_held: &AtomicBool) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = client.read(&mut buffer) {
        let has = |text: &&str| buffer[..length].windows(text.len()).any(|part| part == text.as_bytes());
        if state.trigger.get().is_some_and(has) && !state.is_triggered.load(SeqCst) {
            is_held.store(true, SeqCst);
            state.is_triggered.store(true, SeqCst);
        }

        if state.is_triggered.load(SeqCst) {
            wait_for(&state.is_released);
        }

        if server.write_all(&buffer[..length]).is_err() {
            break;
        }
    }

    if is_held.load(SeqCst) {
        wait_for(&state.is_answered);
    }
    drop(server.shutdown(Shutdown::Both));
}

/// A Kafka broker names its own address, which is replaced by the proxy's.
fn responses(
    mut server: TcpStream,
    mut client: TcpStream,
    ports: [u16; 2],
    state: &State,
    is_held: &AtomicBool,
    change: &dyn Fn(&mut [u8]),
) {
    let [own, proxied] = ports.map(|port| [HOST.as_bytes(), &u32::from(port).to_be_bytes()].concat());
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = server.read(&mut buffer) {
        while let Some(at) = buffer[..length].windows(own.len()).position(|part| part == own) {
            buffer[at..at + own.len()].copy_from_slice(&proxied);
        }
        change(&mut buffer[..length]);
        drop(client.write_all(&buffer[..length]));
        state.is_answered.fetch_or(is_held.load(SeqCst) && state.is_released.load(SeqCst), SeqCst);
    }

    state.is_answered.fetch_or(is_held.load(SeqCst), SeqCst);
    drop(client.shutdown(Shutdown::Both));
}

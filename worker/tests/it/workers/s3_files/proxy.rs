//! An HTTP proxy in front of the test's S3 server, which fails chosen requests.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

#[derive(Clone, PartialEq)]
pub enum Fault {
    /// The server doesn't get the request.
    Throttle,
    /// The server handles the request, but only half of its response arrives.
    Cut,
    /// The server doesn't get the request, which is answered with 400.
    Refuse,
    /// The answer to a listing of Azure's also has these empty directories.
    ListDirectories(Vec<String>),
}

/// It listens until the tests end.
pub struct Proxy {
    address: SocketAddr,
    faults: Arc<AtomicUsize>,
}

impl Proxy {
    /// `fault` gets each request's line and headers.
    pub fn start(endpoint: &str, fault: impl Fn(&str) -> Option<Fault> + Send + Sync + 'static) -> Self {
        let server: SocketAddr = endpoint.trim_start_matches("http://").parse().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let faults = Arc::<AtomicUsize>::default();
        let proxy = Self { address: listener.local_addr().unwrap(), faults: faults.clone() };
        let counted = Arc::new(move |head: &str| fault(head).inspect(|_| _ = faults.fetch_add(1, SeqCst)));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let fault = counted.clone();
                std::thread::spawn(move || forward(&client, server, &*fault));
            }
        });

        proxy
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn faults(&self) -> usize {
        self.faults.load(SeqCst)
    }
}

/// Handles one request.
fn forward(mut client: &TcpStream, server: SocketAddr, fault: &dyn Fn(&str) -> Option<Fault>) -> io::Result<()> {
    let mut request = BufReader::new(client);
    let mut head = String::new();
    while request.read_line(&mut head)? > "\r\n".len() {}

    let mut body = vec![0; head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0)];
    request.read_exact(&mut body)?;

    let fault = fault(&head);
    let mut refuse =
        |status| client.write_all(format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").as_bytes());
    match fault {
        Some(Fault::Throttle) => return refuse("503 Slow Down"),
        Some(Fault::Refuse) => return refuse("400 Bad Request"),
        _ => {}
    }

    let mut server = TcpStream::connect(server)?;
    let mut response = Vec::new();
    server.write_all(&[head.trim_end().as_bytes(), b"\r\nconnection: close\r\n\r\n", &body].concat())?;
    server.read_to_end(&mut response)?;
    match fault {
        Some(Fault::Cut) => response.truncate(response.len() / 2),
        Some(Fault::ListDirectories(names)) => response = with_directories(&String::from_utf8_lossy(&response), &names).into(),
        _ => {}
    }
    client.write_all(&response)
}

fn with_directories(response: &str, names: &[String]) -> String {
    const END: &str = "</EnumerationResults>";

    let listing = &response[response.find("<EnumerationResults").unwrap()..response.find(END).unwrap()];
    let entries = names.iter().map(|name| format!("<BlobPrefix><Name>{name}</Name></BlobPrefix>"));
    let added = String::from_iter(entries.filter(|entry| !listing.contains(entry)));
    let body = listing.replace("<Blobs/>", "<Blobs></Blobs>").replace("</Blobs>", &format!("{added}</Blobs>")) + END;
    format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

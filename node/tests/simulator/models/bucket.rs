//! An S3 service in memory, with the requests that checkpoints and savepoints make. The real client reaches it over the
//! simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use url::Url;

use crate::machine::{process, scheduler};
use crate::trace;

pub const HOST: usize = 9;
pub const URL: &str = "s3://bucket";
const ENDPOINT: &str = "http://127.0.0.1:9000";
pub const ENVIRONMENT: [(&str, &str); 5] = [
    ("AWS_ENDPOINT_URL", ENDPOINT),
    ("AWS_ALLOW_HTTP", "true"),
    ("AWS_REGION", "us-east-1"),
    ("AWS_ACCESS_KEY_ID", "simulated"),
    ("AWS_SECRET_ACCESS_KEY", "simulated"),
];

static BUCKET: Mutex<Bucket> = Mutex::new(Bucket { objects: BTreeMap::new(), slow_until_us: 0, failing_until_us: 0 });

pub struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// Requests take effect at any time until then.
    pub slow_until_us: u64,
    /// Until then requests are throttled, or take effect and lose their answer.
    pub failing_until_us: u64,
}

pub fn bucket() -> MutexGuard<'static, Bucket> {
    BUCKET.lock().unwrap()
}

pub fn start() {
    process::spawn(HOST, 0, || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let listener = TcpListener::bind(ENDPOINT.trim_start_matches("http://")).await.unwrap();
            loop {
                tokio::spawn(serve(BufReader::new(listener.accept().await.unwrap().0)));
            }
        })
    });
}

async fn serve(mut stream: BufReader<TcpStream>) -> io::Result<()> {
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }

        let mut body = vec![0; header(&head, "content-length").map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).await?;
        let slow_us = bucket().slow_until_us.saturating_sub(scheduler::now_us());
        if slow_us > 0 {
            trace::count("slow requests");
            tokio::time::sleep(Duration::from_micros(scheduler::random(|random| random.within(0..=slow_us)))).await;
        }

        let is_failing = bucket().failing_until_us > scheduler::now_us();
        if is_failing && scheduler::random(|random| random.one_in(2)) {
            stream.write_all(&response(503, "", b"<Error><Code>SlowDown</Code></Error>")).await?;
            continue;
        }

        let answer = answer(&head, body);
        if is_failing {
            trace::count("lost answers of the bucket");
            return Ok(());
        }

        stream.write_all(&answer).await?;
    }
}

fn header<'h>(head: &'h str, name: &str) -> Option<&'h str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

fn response(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let common = "etag: \"1\"\r\nlast-modified: Fri, 15 Jan 2027 08:00:00 GMT";
    [format!("HTTP/1.1 {status} \r\n{headers}{common}\r\ncontent-length: {}\r\n\r\n", body.len()).as_bytes(), body].concat()
}

fn answer(head: &str, body: Vec<u8>) -> Vec<u8> {
    let mut words = head.split(' ');
    let method = words.next().unwrap();
    let url = Url::parse(&format!("{ENDPOINT}{}", words.next().unwrap())).unwrap();
    let key = url.path().splitn(3, '/').nth(2).unwrap_or_default();
    if method != "GET" {
        trace::effect(format_args!("{method} {key} in the bucket"));
    }

    let objects = &mut bucket().objects;
    match (method, objects.get(key)) {
        ("PUT", Some(_)) if header(head, "if-none-match").is_some() => response(412, "", b""),
        ("PUT", _) => {
            objects.insert(key.to_owned(), body);
            response(200, "", b"")
        }
        ("POST", _) if key.is_empty() => {
            let mut deleted = String::new();
            for (key, _) in str::from_utf8(&body).unwrap().split("<Key>").filter_map(|rest| rest.split_once("</Key>")) {
                objects.remove(key);
                deleted += &format!("<Deleted><Key>{key}</Key></Deleted>");
            }
            response(200, "", format!("<DeleteResult>{deleted}</DeleteResult>").as_bytes())
        }
        ("GET", _) if key.is_empty() => {
            let prefix = url.query_pairs().find(|(name, _)| name == "prefix").unwrap_or_default().1;
            response(200, "", list(objects, &prefix).as_bytes())
        }
        ("GET", None) => response(404, "", b"<Error><Code>NoSuchKey</Code></Error>"),
        ("GET", Some(content)) => {
            let range = header(head, "range").and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
            let Some((first, last)) = range else { return response(200, "", content) };
            let first = first.parse::<usize>().unwrap();
            let last = last.parse::<usize>().unwrap().min(content.len() - 1);
            response(206, &format!("content-range: bytes {first}-{last}/{}\r\n", content.len()), &content[first..=last])
        }
        _ => panic!("the request {method} {url} is not simulated"),
    }
}

/// One level below `prefix`.
fn list(objects: &BTreeMap<String, Vec<u8>>, prefix: &str) -> String {
    const MODIFIED: &str = "<LastModified>2027-01-15T08:00:00Z</LastModified>";
    let entry = |(key, content): (&String, &Vec<u8>)| {
        Some(match key.strip_prefix(prefix)?.split_once('/') {
            Some((folder, _)) => format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"),
            None => format!("<Contents><Key>{key}</Key><Size>{}</Size>{MODIFIED}</Contents>", content.len()),
        })
    };
    format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(BTreeSet::from_iter(objects.iter().filter_map(entry))))
}

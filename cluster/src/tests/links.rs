//! The links for rows.

use std::io::{Read, Write};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tiderace_protocol::{FRAME_BYTES_MAX, LinkError, Links, Receiver};

use super::harness::{Job, PATIENCE, wait_until};
use super::peers::{RawStream, group_id, send};
use crate::links::frame;

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Connected(usize),
    Frame(usize, Vec<u8>),
    Lost(usize, LinkError),
}

impl Receiver for Recorder {
    fn connected(&self, worker: usize) {
        let _ = self.0.send(Event::Connected(worker));
    }

    fn frame(&self, worker: usize, frame: Vec<u8>) {
        let _ = self.0.send(Event::Frame(worker, frame));
    }

    fn lost(&self, worker: usize, error: LinkError) {
        let _ = self.0.send(Event::Lost(worker, error));
    }
}

struct Recorder(mpsc::Sender<Event>);

/// One worker's links of a run.
struct End {
    links: Arc<dyn Links>,
    events: mpsc::Receiver<Event>,
}

impl End {
    fn new(job: &Job, worker: usize, run: u64) -> Self {
        let (sender, events) = mpsc::channel();
        Self { links: job.node(worker).network().connect(run, Arc::new(Recorder(sender))), events }
    }

    #[track_caller]
    fn next(&self) -> Event {
        self.events.recv_timeout(PATIENCE).unwrap()
    }
}

fn pair(job: &Job, run: u64) -> (End, End) {
    let first = End::new(job, 0, run);
    let second = End::new(job, 1, run);
    assert_eq!((first.next(), second.next()), (Event::Connected(1), Event::Connected(0)));
    (first, second)
}

#[test]
fn links_follow_the_leases() {
    let mut job = Job::with_failover(3);
    job.run(1);
    job.stop(1);
    job.await_holders(&[0, 2, 2]);

    let ends = [(0, 0), (2, 1), (2, 2)].map(|(host, worker)| {
        let (sender, events) = mpsc::channel();
        End { links: job.node(host).network_of(worker).connect(2, Arc::new(Recorder(sender))), events }
    });
    for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1), (0, 2)] {
        ends[from].links.send(to, vec![from as u8, to as u8]);
        let frame = std::iter::repeat_with(|| ends[to].next()).find(|event| !matches!(event, Event::Connected(_)));
        assert_eq!(frame, Some(Event::Frame(from, vec![from as u8, to as u8])));
    }
}

/// Connects to worker 1 as worker 0 would.
fn raw_link(job: &Job, run: u64) -> (Option<u16>, RawStream) {
    let group = group_id(job, 1);
    let request = format!(
        "POST /link HTTP/1.1\r\ntiderace-group: {group}\r\ntiderace-to: 1\r\ntiderace-from: 0\r\ntiderace-run: {run}\r\n\
         tiderace-seat: 1\r\nconnection: upgrade\r\nupgrade: tiderace-link\r\n\r\n"
    );
    send(job, 1, job.authority.worker().client, &request)
}

fn raw_pair(job: &Job, run: u64) -> (RawStream, End) {
    let end = End::new(job, 1, run);
    let (status, stream) = raw_link(job, run);
    assert_eq!((status, end.next()), (Some(101), Event::Connected(0)));
    (stream, end)
}

#[test]
fn frames_arrive_in_order_between_all_workers() {
    const FRAMES: usize = 300;

    let payload =
        |from: usize, to: usize, number: usize| vec![(from + 3 * to + number) as u8; [0, 1, 700, 70_000][number % 4] + number];
    let job = Job::started(3);

    // The links are opened before the group has formed.
    std::thread::scope(|scope| {
        for worker in [1, 0, 2] {
            let end = End::new(&job, worker, 1);
            let others = (0..3).filter(move |other| *other != worker);
            let links = end.links.clone();
            scope.spawn(move || {
                for number in 0..FRAMES {
                    for to in others.clone() {
                        links.send(to, payload(worker, to, number));
                    }
                }
            });

            scope.spawn(move || {
                let mut counts = [None; 3];
                while counts.iter().flatten().sum::<usize>() < 2 * FRAMES {
                    match end.next() {
                        Event::Connected(from) => assert_eq!(counts[from].replace(0), None),
                        Event::Frame(from, frame) => {
                            let number = counts[from].unwrap();
                            assert!(frame == payload(from, worker, number), "frame {number} from {from} to {worker}");
                            counts[from] = Some(number + 1);
                        }
                        Event::Lost(from, error) => assert_eq!(counts[from], Some(FRAMES), "{error}"),
                    }
                }
            });
        }
    });

    let statuses = || (0..3).map(|worker| job.node(worker).status());
    wait_until("the counters", || {
        statuses().all(|status| [status.sent_frames, status.received_frames] == [2 * FRAMES as u64; 2])
    });
    wait_until("as many bytes sent as received", || {
        statuses().map(|status| status.sent_bytes).sum::<u64>() == statuses().map(|status| status.received_bytes).sum::<u64>()
    });
}

#[test]
fn a_sleeping_link_wakes_for_every_frame() {
    let job = Job::started(2);
    let (first, second) = pair(&job, 1);

    // If each frame waited for the next ping, this would exceed the test's patience.
    let start = Instant::now();
    for round in 0..200_u8 {
        first.links.send(1, vec![round]);
        assert_eq!(second.next(), Event::Frame(0, vec![round]));
        assert!(start.elapsed() < PATIENCE);
    }
}

#[test]
fn close_sends_what_is_queued() {
    let job = Job::started(2);
    for run in 1..=2 {
        let (first, second) = pair(&job, run);
        let (from, to, sender, receiver) = if run == 1 { (0, 1, first, second) } else { (1, 0, second, first) };
        for number in 0..16 {
            sender.links.send(to, vec![number; 1 << 20]);
            receiver.links.send(from, vec![number; 1 << 20]);
        }
        sender.links.close();
        sender.links.send(to, vec![99]);
        for number in 0..16 {
            assert!(receiver.next() == Event::Frame(from, vec![number; 1 << 20]), "frame {number}");
        }
        assert_eq!(receiver.next(), Event::Lost(from, LinkError::Closed("the peer closed the connection".to_owned())));
    }
}

#[test]
fn a_worker_that_stops_is_lost() {
    let mut job = Job::started(2);
    let (first, _second) = pair(&job, 1);
    job.stop(1);
    assert!(matches!(first.next(), Event::Lost(1, LinkError::Closed(_))));
}

#[test]
fn a_link_of_another_run_is_refused() {
    let mut job = Job::started(2);
    job.commit(0);
    let end = End::new(&job, 1, 5);
    assert_eq!(raw_link(&job, 4).0, Some(409));
    assert!(end.events.try_recv().is_err());
    let (status, _stream) = raw_link(&job, 5);
    assert_eq!((status, end.next()), (Some(101), Event::Connected(0)));
    assert_eq!(raw_link(&job, 5).0, Some(409));
}

#[test]
fn oversized_frames_end_the_link() {
    let mut job = Job::started(2);
    job.commit(0);

    let intact = [&frame::header(b"rows").unwrap()[..], b"rows"].concat();
    let (mut stream, end) = raw_pair(&job, 1);
    stream.write_all(&[&intact[..], &(FRAME_BYTES_MAX as u32 + 1).to_le_bytes()].concat()).unwrap();
    assert_eq!(end.next(), Event::Frame(0, b"rows".into()));
    assert!(matches!(end.next(), Event::Lost(0, LinkError::BadFrame(text)) if text.contains("the limit is")));

    let (first, _second) = pair(&job, 9);
    first.links.send(1, vec![0; FRAME_BYTES_MAX + 1]);
    assert!(matches!(first.next(), Event::Lost(1, LinkError::BadFrame(_))));
}

#[test]
fn a_silent_peer_gets_pings_and_is_lost() {
    let mut job = Job::new(2);
    job.link_timeout = Duration::from_secs(8);
    job.start_all();
    job.commit(0);

    let (mut stream, end) = raw_pair(&job, 1);
    let mut header = [0; frame::HEADER_BYTES];
    stream.read_exact(&mut header).unwrap();
    assert_eq!(header, frame::ping());
    assert_eq!(end.next(), Event::Lost(0, LinkError::Closed("the peer sent nothing for 8s".to_owned())));
}

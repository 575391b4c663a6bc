//! Seeded fuzzing: no input makes a decoder panic.

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use tiderace_protocol::{Command, Join, Proposal, State, Ticket};

use super::harness::{PATIENCE, block_on, steps};
use super::store::{entry, history, id, snapshot};
use crate::greeting::{self, Answer, Identity};
use crate::links::frame;
use crate::raft::contents::JournalRecord;
use crate::raft::message::Request;
use crate::raft::{Vote, codec};

const MUTATIONS: usize = 1000;

/// Copies of `valid` with changed bytes, or cut off or extended.
fn mutations(valid: &[u8]) -> impl Iterator<Item = Bytes> {
    let mut seed = 0x9E37_79B9_7F4A_7C15_u64;
    let mut below = move |limit: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as usize % limit
    };
    let mutate = move |_| {
        let mut bytes = valid.to_vec();
        for _ in 0..=below(3) {
            let at = below(bytes.len());
            bytes[at] = [0, 0x7F, 0xFF, bytes[at] ^ (1 << below(8))][below(4)];
        }
        if below(4) == 0 {
            bytes.resize(below(bytes.len() + 8), 0);
        }
        Bytes::from(bytes)
    };
    (0..MUTATIONS).map(mutate).filter(move |bytes| bytes != valid)
}

fn proposals() -> Vec<Proposal> {
    let join =
        Command::Join(Box::new(Join { plan: "a plan with a long name".to_owned(), cores: 1, vnodes: 4, ..Join::default() }));
    let commands = [join].into_iter().chain(steps(1).into_iter().map(|(_, command)| command));
    commands.map(|command| Proposal { worker: 0, ticket: Ticket::default(), command }).collect()
}

#[test]
fn records() {
    for valid in history(8).iter().map(JournalRecord::encode) {
        assert_eq!(JournalRecord::decode(valid.clone()).unwrap().encode(), valid);
        assert!(mutations(&valid).filter(|bytes| JournalRecord::decode(bytes.clone()).is_err()).count() > 0);
    }
}

#[test]
fn requests() {
    let vote = Vote::new_committed(2, 1);
    let append =
        |entries| Request::Append(AppendEntriesRequest { vote, prev_log_id: Some(id(1, 4)), entries, leader_commit: None });
    let mut requests = vec![
        append(vec![entry(2, 5, 9), entry(2, 6, 0)]),
        Request::Vote(VoteRequest::new(vote, Some(id(1, 4)))),
        Request::PreVote(VoteRequest::new(vote, None)),
        Request::Snapshot(vote, snapshot(id(1, 4))),
    ];
    requests.extend(proposals().iter().map(|proposal| Request::Propose(codec::encode(proposal))));

    for request in requests {
        let valid = request.encode();
        assert_eq!(format!("{:?}", Request::decode(valid.clone()).unwrap()), format!("{request:?}"));
        for bytes in mutations(&valid) {
            _ = Request::decode(bytes);
        }
    }

    assert!(Request::decode(append(vec![entry(2, 6, 0)]).encode()).is_err());
    assert!(Request::decode(Request::Propose(Bytes::from_static(b"no proposal")).encode()).is_err());
}

#[test]
fn snapshots() {
    let mut state = State::new(1);
    for proposal in proposals() {
        state.apply(proposal);
    }
    let valid = codec::encode(&state);
    assert_eq!(codec::decode::<State>(&valid).unwrap(), state);
    assert!(mutations(&valid).filter(|bytes| codec::decode::<State>(bytes).is_err()).count() > 0);
}

#[test]
fn greetings() {
    let identity = Identity { job: "orders".to_owned(), epoch: 1, build: "1.0".to_owned(), workers: 2, ordinal: 0 };
    let valid = br#"{"identity":{"job":"orders","epoch":1,"build":"1.0","workers":2,"ordinal":1},"body":{"greeting":{"process":
        {"volume":1,"incarnation":2,"nonce":3},"group":"ab","address":null,"progress":{"term":1,"entries":2},
        "runs_raft":true,"has_lost_state":false,"readiness":"Starting","excluded":[],
        "is_leaving":false,"is_start_committed":false,
        "report":{"health":{"fault":null,"waits_for_connector":false},"unreachable":[]}},
        "group":{"id":"ab","volumes":[4,1]},"complete":3,"your_progress":{"term":1,"entries":2}}}"#;
    assert_eq!(greeting::decode::<Answer>(&identity, valid).unwrap().1.complete, 3);

    for bytes in mutations(valid) {
        assert!(greeting::decode::<Answer>(&identity, &bytes).map_or(true, |(ordinal, _)| ordinal == 1));
    }
}

#[test]
fn frames() {
    let payload = b"some rows";
    let valid = [&frame::ping()[..], &frame::header(payload).unwrap(), payload].concat();
    block_on(async {
        assert_eq!(frame::read(&mut &valid[..], PATIENCE).await.unwrap(), payload);
        for bytes in mutations(&valid) {
            let mut rest = &bytes[..];
            while let Some(after) = rest.strip_prefix(&frame::ping()) {
                rest = after;
            }
            let announced = rest.split_first_chunk().and_then(|(length, rest)| rest.get(..u32::from_le_bytes(*length) as usize));
            assert_eq!(frame::read(&mut &bytes[..], PATIENCE).await.ok().as_deref(), announced, "{bytes:?}");
        }
    });
}

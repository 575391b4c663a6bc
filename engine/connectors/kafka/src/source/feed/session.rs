//! What a broker knows of this reader's fetches. In a fetch session (KIP-227), requests and responses list only what has changed.

use std::collections::{BTreeMap, HashMap};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FetchRequest, FetchResponse, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::cursor::Cursor;
use crate::protocol::versions::{FETCH_BY_ID, FETCH_IN_SESSIONS, FETCH_THROTTLED_BY_CLIENT};
use crate::source::offset;

/// A partition as the broker was last asked for it.
struct Entry {
    topic: TopicName,
    topic_id: Uuid,
    partition: i32,
    offset: i64,
    leader_epoch: i32,
    /// The high watermark and the last stable offset of its last answer.
    ends: Option<[i64; 2]>,
}

/// The response for one partition.
pub struct Answer {
    pub number: u64,
    /// The offset that was requested.
    pub offset: i64,
    pub data: PartitionData,
}

/// A response, as if the request had listed all partitions.
#[derive(Default)]
pub struct Fetched {
    pub answers: Vec<Answer>,
    /// How long to send no further fetch.
    pub throttle_ms: i32,
    /// An error of the whole request.
    pub error: Option<ResponseError>,
}

#[derive(Default)]
pub struct Session {
    /// 0 until the broker has granted one.
    id: i32,
    /// That of the next request. At 0 it lists all partitions, ends the old session, and asks for a new one.
    epoch: i32,
    version: i16,
    /// By [`offset::number`].
    entries: BTreeMap<u64, Entry>,
}

impl Session {
    /// The version of the last request.
    pub fn version(&self) -> i16 {
        self.version
    }

    /// Makes the next request a full one, as the broker may have missed the last.
    pub fn restart(&mut self) {
        self.epoch = 0;
    }

    /// Adds `cursors` to `request`, in their order, for a broker that offers versions up to `newest`.
    pub fn request(
        &mut self,
        mut request: FetchRequest,
        cursors: &[(u64, &Cursor)],
        bytes_max: i32,
        newest: i16,
    ) -> FetchRequest {
        let has_ids = cursors.iter().all(|(_, cursor)| cursor.has_listed_id);
        let version = if has_ids { newest } else { newest.min(FETCH_BY_ID - 1) };
        let is_replaced =
            |(number, cursor): &(u64, &Cursor)| self.entries.get(number).is_some_and(|old| old.topic_id != cursor.topic_id);
        if version != self.version || cursors.iter().any(is_replaced) {
            self.restart();
        }
        self.version = version;

        let mut unwanted = std::mem::take(&mut self.entries);
        if self.epoch == 0 {
            unwanted.clear();
        }

        for (number, cursor) in cursors {
            let offset = cursor.offset();
            let leader_epoch = cursor.leader_epoch;
            let known = unwanted.remove(number);
            let is_listed = known.as_ref().is_none_or(|known| (known.offset, known.leader_epoch) != (offset, leader_epoch));
            let (topic, ends) =
                known.map_or_else(|| (StrBytes::from_string(cursor.topic.clone()).into(), None), |old| (old.topic, old.ends));
            let entry = Entry { topic, topic_id: cursor.topic_id, partition: cursor.partition, offset, leader_epoch, ends };
            if is_listed {
                entry.add_to(&mut request.topics, bytes_max);
            }
            self.entries.insert(*number, entry);
        }

        let forgotten = |old: Entry| {
            ForgottenTopic::default().with_topic(old.topic).with_topic_id(old.topic_id).with_partitions(vec![old.partition])
        };
        request.forgotten_topics_data = unwanted.into_values().map(forgotten).collect();
        if version >= FETCH_IN_SESSIONS { request.with_session_id(self.id).with_session_epoch(self.epoch) } else { request }
    }

    /// Takes the response to the last request.
    pub fn answer(&mut self, response: FetchResponse) -> Fetched {
        let was_full = self.epoch == 0;
        let error = ResponseError::try_from_code(response.error_code);

        // Before that version, the broker has already held the response back.
        let throttle_ms = if self.version < FETCH_THROTTLED_BY_CLIENT { 0 } else { response.throttle_time_ms };
        if let Some(error) = error {
            use ResponseError::{FetchSessionIdNotFound, FetchSessionTopicIdError, InvalidFetchSessionEpoch};
            self.restart();
            // Brokers evict sessions at any time.
            let is_of_session = matches!(error, FetchSessionIdNotFound | InvalidFetchSessionEpoch | FetchSessionTopicIdError);
            return Fetched { answers: Vec::new(), throttle_ms, error: (was_full || !is_of_session).then_some(error) };
        }

        self.id = response.session_id;
        self.epoch = if self.id == 0 { 0 } else { self.epoch.checked_add(1).unwrap_or(1) };

        let by_id = self.entries.values().filter(|_| self.version >= FETCH_BY_ID && !response.responses.is_empty());
        let names: HashMap<Uuid, &TopicName> = by_id.map(|entry| (entry.topic_id, &entry.topic)).collect();
        let mut listed = Vec::new();
        for topic in response.responses {
            let name = names.get(&topic.topic_id).copied().unwrap_or(&topic.topic);
            listed.extend(topic.partitions.into_iter().map(|data| (offset::number(name, data.partition_index), data)));
        }

        let mut silent: BTreeMap<u64, &mut Entry> = self.entries.iter_mut().map(|(number, entry)| (*number, entry)).collect();
        let mut answers = Vec::with_capacity(silent.len());
        for (number, data) in listed {
            let Some(entry) = silent.remove(&number) else { continue };
            entry.ends = (data.error_code == 0).then_some([data.high_watermark, data.last_stable_offset]);
            answers.push(Answer { number, offset: entry.offset, data });
        }

        // The broker reports an end only once, although the reader may have been paused then.
        answers.extend(silent.into_iter().filter_map(|(number, entry)| {
            let [high, stable] = entry.ends?;
            let data = PartitionData::default().with_high_watermark(high).with_last_stable_offset(stable);
            Some(Answer { number, offset: entry.offset, data })
        }));

        Fetched { answers, throttle_ms, error: None }
    }

    /// The lookup that must confirm `fetched`, if it has named its topics. A recreated topic answers at the old offsets.
    pub fn confirmation(&self, fetched: &Fetched) -> Option<MetadataRequest> {
        let has_effect =
            |answer: &&Answer| answer.data.error_code != 0 || answer.data.records.as_ref().is_some_and(|bytes| !bytes.is_empty());
        let answers = fetched.answers.iter().filter(|_| self.version < FETCH_BY_ID).filter(has_effect);
        let entries = answers.filter_map(|answer| self.entries.get(&answer.number)).filter(|entry| !entry.topic_id.is_nil());
        let mut names = Vec::from_iter(entries.map(|entry| &entry.topic));
        names.sort();
        names.dedup();

        let topics = Vec::from_iter(names.into_iter().map(|name| MetadataRequestTopic::default().with_name(Some(name.clone()))));
        (!topics.is_empty()).then(|| MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false))
    }

    /// Turns the answers of topics that have lost their id into errors. An id never returns, so the others are of the old topic.
    pub fn confirm(&self, fetched: &mut Fetched, metadata: &MetadataResponse) {
        for answer in &mut fetched.answers {
            let Some(entry) = self.entries.get(&answer.number).filter(|entry| !entry.topic_id.is_nil()) else { continue };
            let Some(topic) = metadata.topics.iter().find(|topic| topic.name.as_ref() == Some(&entry.topic)) else { continue };
            let is_other = !topic.topic_id.is_nil() && topic.topic_id != entry.topic_id;
            let error = ResponseError::try_from_code(topic.error_code).or(is_other.then_some(ResponseError::InconsistentTopicId));
            if let Some(error) = error {
                answer.data = PartitionData::default().with_error_code(error.code());
            }
        }
    }
}

impl Entry {
    /// A request has the name or the id, depending on its version.
    fn add_to(&self, topics: &mut Vec<FetchTopic>, bytes_max: i32) {
        let partition = FetchPartition::default()
            .with_partition(self.partition)
            .with_current_leader_epoch(self.leader_epoch)
            .with_fetch_offset(self.offset)
            .with_partition_max_bytes(bytes_max);

        match topics.last_mut().filter(|last| last.topic == self.topic) {
            Some(last) => last.partitions.push(partition),
            None => topics.push(
                FetchTopic::default()
                    .with_topic(self.topic.clone())
                    .with_topic_id(self.topic_id)
                    .with_partitions(vec![partition]),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use kafka_protocol::messages::fetch_response::FetchableTopicResponse;
    use kafka_protocol::messages::metadata_response::MetadataResponseTopic;

    use super::*;

    const ID: Uuid = Uuid::from_u128(0xab);

    /// Asks for these partitions of `t` from these offsets. Returns the session's id and epoch, and what is listed and forgotten.
    fn ask(session: &mut Session, version: i16, wanted: &[(i32, i64)]) -> (i32, i32, Vec<i32>, Vec<i32>) {
        let cursor = |(partition, next): &(i32, i64)| {
            let mut cursor = Cursor::new("t".to_owned(), ID, *partition, *next);
            cursor.has_listed_id = true;
            cursor
        };

        let cursors = Vec::from_iter(wanted.iter().map(cursor));
        let numbered = Vec::from_iter(cursors.iter().map(|cursor| (offset::number("t", cursor.partition), cursor)));
        let request = session.request(FetchRequest::default(), &numbered, 1, version);
        let listed = request.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.partition).collect();
        let forgotten = request.forgotten_topics_data.into_iter().flat_map(|topic| topic.partitions).collect();
        (request.session_id, request.session_epoch, listed, forgotten)
    }

    fn name() -> TopicName {
        StrBytes::from_static_str("t").into()
    }

    /// Each of `partitions` has records, and ends at 9.
    fn response(version: i16, session: i32, partitions: &[i32]) -> FetchResponse {
        let data = |at: &i32| {
            PartitionData::default().with_partition_index(*at).with_high_watermark(9).with_records(Some(vec![0].into()))
        };
        let topic = FetchableTopicResponse::default().with_partitions(partitions.iter().map(data).collect());
        let topic = if version < FETCH_BY_ID { topic.with_topic(name()) } else { topic.with_topic_id(ID) };
        FetchResponse::default().with_session_id(session).with_responses(vec![topic])
    }

    #[test]
    fn a_session_lists_only_changes_and_fills_in_what_the_broker_leaves_out() {
        for version in [7, 13] {
            let session = &mut Session::default();
            assert_eq!(ask(session, version, &[(0, 0), (1, 0), (2, 0)]), (0, 0, vec![0, 1, 2], vec![]));
            assert_eq!(session.answer(response(version, 5, &[0, 1, 2])).answers.len(), 3);
            assert_eq!(ask(session, version, &[(0, 0), (1, 4)]), (5, 1, vec![1], vec![2]));
            let answers = session.answer(response(version, 5, &[1, 2])).answers;
            let seen = answers.iter().map(|one| (one.offset, one.data.high_watermark, one.data.records.as_ref().unwrap().len()));
            assert_eq!(Vec::from_iter(seen), [(4, 9, 1), (0, 9, 0)]);
            assert_eq!(ask(session, version, &[(0, 0), (1, 4), (2, 0)]), (5, 2, vec![2], vec![]));
        }
    }

    #[test]
    fn without_a_session_every_request_is_full() {
        let session = &mut Session::default();
        ask(session, 13, &[(0, 0)]);
        session.answer(response(13, 5, &[0]));
        ask(session, 13, &[(0, 0)]);

        let evicted = || FetchResponse::default().with_error_code(ResponseError::FetchSessionIdNotFound.code());
        assert_eq!(session.answer(evicted()).error, None);
        assert_eq!(ask(session, 13, &[(0, 0)]), (5, 0, vec![0], vec![]));

        // Repeating this request at once would not help.
        assert!(session.answer(evicted()).error.is_some());
        for (version, epoch) in [(13, 0), (6, -1)] {
            ask(session, version, &[(0, 0), (1, 0)]);
            session.answer(response(version, 0, &[0, 1]));
            assert_eq!(ask(session, version, &[(0, 0)]), (0, epoch, vec![0], vec![]));
        }
    }

    #[test]
    fn records_that_were_fetched_by_name_count_only_if_the_topic_still_has_its_id() {
        let session = &mut Session::default();
        let mut error_after = |version: i16, topic: MetadataResponseTopic| {
            ask(session, version, &[(0, 0)]);
            let mut fetched = session.answer(response(version, 0, &[0]));
            session.confirmation(&fetched)?;
            session.confirm(&mut fetched, &MetadataResponse::default().with_topics(vec![topic.with_name(Some(name()))]));
            Some(ResponseError::try_from_code(fetched.answers[0].data.error_code))
        };

        let with_id = |id| MetadataResponseTopic::default().with_topic_id(id);
        assert_eq!(error_after(13, with_id(ID)), None);
        assert_eq!(error_after(11, with_id(ID)), Some(None));
        assert_eq!(error_after(11, with_id(Uuid::from_u128(0xcd))), Some(Some(ResponseError::InconsistentTopicId)));

        let deleted = ResponseError::UnknownTopicOrPartition;
        assert_eq!(error_after(11, with_id(Uuid::nil()).with_error_code(deleted.code())), Some(Some(deleted)));
    }
}

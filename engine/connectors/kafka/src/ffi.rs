//! What the rdkafka crate doesn't wrap: a queue for several partitions, records in batches, topics' ids and settings, the names
//! of groups, SASL extensions, the partitioner.
#![allow(unsafe_code, reason = "calls of librdkafka")]

use std::collections::HashMap;
use std::ffi::{CStr, CString, c_void};
use std::marker::PhantomData;
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use rdkafka::bindings as c;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::{ClientContext, Offset};

use crate::client::{Client, list};

/// How many records are taken from a queue at once: few enough to be still in the cache when they are freed.
pub const BATCH: usize = 256;

/// A queue of a client, which it keeps alive.
pub struct Queue {
    queue: *mut c::rd_kafka_queue_t,
    partitions: Vec<*mut c::rd_kafka_queue_t>,
    /// See [`Self::hold`]. They are only lent for as long as the queue is.
    held: Vec<Message<'static>>,
    client: Arc<Client>,
}

// SAFETY: librdkafka's queues have locks of their own. Neither they nor messages belong to a thread.
unsafe impl Send for Queue {}

impl Queue {
    pub fn new(client: &Arc<Client>) -> Self {
        // SAFETY: the client is alive.
        let queue = unsafe { c::rd_kafka_queue_new(client.native()) };
        Self { queue, partitions: Vec::new(), held: Vec::new(), client: client.clone() }
    }

    /// A queue that gets the records of these partitions, from these offsets on.
    pub fn reading<'a>(client: &Arc<Client>, starts: impl Iterator<Item = (&'a str, i32, i64)> + Clone) -> KafkaResult<Self> {
        let mut queue = Self::new(client);
        for (topic, partition, _) in starts.clone() {
            queue.attach(topic, partition)?;
        }
        let starts = list(starts.map(|(topic, partition, offset)| (topic, partition, Offset::Offset(offset))))?;
        client.consumer.incremental_assign(&starts).map(|()| queue)
    }

    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Forwards a partition's records to this queue. Call before assigning the partition, so that none goes elsewhere.
    pub fn attach(&mut self, topic: &str, partition: i32) -> KafkaResult<()> {
        let topic = CString::new(topic)?;
        // SAFETY: client, name and both queues are alive; the partition's handle is ours until `drop`.
        unsafe {
            let own = c::rd_kafka_queue_get_partition(self.client.native(), topic.as_ptr(), partition);
            if own.is_null() {
                return Err(KafkaError::Global(RDKafkaErrorCode::UnknownPartition));
            }
            c::rd_kafka_queue_forward(own, self.queue);
            self.partitions.push(own);
        }

        Ok(())
    }

    /// Takes up to `count` messages, at most [`BATCH`], and waits for that many.
    pub fn take(&self, count: usize, wait: Duration) -> Vec<Message<'_>> {
        self.consume(count, wait)
    }

    /// Like [`Self::take`], but keeps the messages until they are released.
    pub fn hold(&mut self, count: usize, wait: Duration) -> &[Message<'_>] {
        let before = self.held.len();
        self.held.extend(self.consume(count, wait));
        &self.held[before..]
    }

    pub fn held(&self) -> &[Message<'_>] {
        &self.held
    }

    /// Frees the oldest held messages.
    pub fn release(&mut self, count: usize) {
        self.held.drain(..count);
    }

    /// The messages must not outlive the queue.
    fn consume(&self, count: usize, wait: Duration) -> Vec<Message<'static>> {
        let mut messages = [ptr::null_mut(); BATCH];
        // SAFETY: the array has room for the requested number of messages.
        let taken = unsafe { c::rd_kafka_consume_batch_queue(self.queue, millis(wait), messages.as_mut_ptr(), count.min(BATCH)) };
        messages[..taken.max(0) as usize].iter().map(|raw| Message { raw: *raw, _queue: PhantomData }).collect()
    }
}

/// What [`Queue::step`] has taken from the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueStep {
    /// The queue was empty.
    Nothing,
    /// A record or a partition's event, with its offset.
    Message(i64, Option<RDKafkaErrorCode>),
    /// Something that the client doesn't deliver. If it was a transaction marker, the consumer's position is now behind it.
    Hidden,
}

impl Queue {
    /// Takes one entry. All other calls pass over transaction markers silently. The queue must have only this partition, and its
    /// client `consume.callback.max.messages` = 1.
    pub fn step(&self, topic: &str, partition: i32, wait: Duration) -> KafkaResult<QueueStep> {
        unsafe extern "C" fn note(message: *mut c::rd_kafka_message_t, step: *mut c_void) {
            // SAFETY: the message is alive during the call, and `step` is the caller's local variable.
            let (message, step) = unsafe { (&*message, &mut *step.cast::<QueueStep>()) };
            let error = (message.err != c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR).then(|| message.err.into());
            *step = QueueStep::Message(message.offset, error);
        }

        let name = CString::new(topic)?;
        let mut step = QueueStep::Hidden;
        // SAFETY: the client is alive; the topic's handle is ours, and destroyed once; `note` runs before the call returns.
        let taken = unsafe {
            let topic = c::rd_kafka_topic_new(self.client.native(), name.as_ptr(), ptr::null_mut());
            if topic.is_null() {
                return Err(KafkaError::Global(RDKafkaErrorCode::UnknownTopic));
            }
            let taken = c::rd_kafka_consume_callback(topic, partition, millis(wait), Some(note), (&raw mut step).cast());
            c::rd_kafka_topic_destroy(topic);
            taken
        };

        match taken {
            ..0 => Err(KafkaError::Global(RDKafkaErrorCode::UnknownPartition)),
            0 => Ok(QueueStep::Nothing),
            1.. => Ok(step),
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.held.clear();
        // SAFETY: each handle is ours and destroyed once, before the client.
        unsafe {
            for partition in &self.partitions {
                c::rd_kafka_queue_forward(*partition, ptr::null_mut());
                c::rd_kafka_queue_destroy(*partition);
            }
            c::rd_kafka_queue_destroy(self.queue);
        }
    }
}

fn millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

/// A record or a partition event. Keeps the broker's whole response in memory.
pub struct Message<'a> {
    raw: *mut c::rd_kafka_message_t,
    _queue: PhantomData<&'a ()>,
}

impl Message<'_> {
    fn fields(&self) -> &c::rd_kafka_message_t {
        // SAFETY: the message is ours until `drop`, and its public fields don't change.
        unsafe { &*self.raw }
    }

    /// # Safety
    /// `start` is null, or `length` bytes from it belong to this message.
    unsafe fn bytes(&self, start: *const c_void, length: usize) -> Option<&[u8]> {
        // SAFETY: guaranteed by the caller.
        (!start.is_null()).then(|| unsafe { std::slice::from_raw_parts(start.cast(), length) })
    }

    pub fn error(&self) -> Option<RDKafkaErrorCode> {
        let error = self.fields().err;
        (error != c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR).then(|| error.into())
    }

    pub fn is_of_same_partition(&self, other: &Self) -> bool {
        (self.fields().rkt, self.partition()) == (other.fields().rkt, other.partition())
    }

    pub fn topic(&self) -> &str {
        let topic = self.fields().rkt;
        if topic.is_null() {
            return "";
        }
        // SAFETY: the message holds a reference to its topic, whose name is NUL-terminated.
        unsafe { CStr::from_ptr(c::rd_kafka_topic_name(topic)) }.to_str().unwrap_or_default()
    }

    pub fn partition(&self) -> i32 {
        self.fields().partition
    }

    pub fn offset(&self) -> i64 {
        self.fields().offset
    }

    pub fn key(&self) -> Option<&[u8]> {
        // SAFETY: pointer and length belong to this message.
        unsafe { self.bytes(self.fields().key, self.fields().key_len) }
    }

    pub fn value(&self) -> Option<&[u8]> {
        // SAFETY: pointer and length belong to this message.
        unsafe { self.bytes(self.fields().payload, self.fields().len) }
    }

    /// Milliseconds since 1970, −1 if absent; and whether the broker has set it.
    pub fn timestamp(&self) -> (i64, bool) {
        let mut kind = c::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: the message is alive.
        let time = unsafe { c::rd_kafka_message_timestamp(self.raw, &mut kind) };
        (time, kind == c::rd_kafka_timestamp_type_t::RD_KAFKA_TIMESTAMP_LOG_APPEND_TIME)
    }

    /// −1 if unknown.
    pub fn leader_epoch(&self) -> i32 {
        // SAFETY: the message is alive.
        unsafe { c::rd_kafka_message_leader_epoch(self.raw) }
    }

    /// Calls `each` with the name and value of each header.
    pub fn headers(&self, mut each: impl FnMut(&[u8], Option<&[u8]>)) -> Result<(), RDKafkaErrorCode> {
        use c::rd_kafka_resp_err_t::{RD_KAFKA_RESP_ERR__NOENT as NONE, RD_KAFKA_RESP_ERR_NO_ERROR as FINE};

        let mut headers = ptr::null_mut();
        let mut at = 0;
        let mut name = ptr::null();
        let mut value = ptr::null();

        let mut length = 0;
        // SAFETY: the headers belong to the message, and are only read after librdkafka has reported that they exist. Each name
        // follows its `HeaderSizes` in one allocation.
        unsafe {
            match c::rd_kafka_message_headers(self.raw, &mut headers) {
                FINE => {}
                NONE => return Ok(()),
                _ => return Err(RDKafkaErrorCode::BadMessage),
            }

            while c::rd_kafka_header_get_all(headers, at, &mut name, &mut value, &mut length) == FINE {
                let sizes = name.cast::<HeaderSizes>().sub(1).read_unaligned();
                if (sizes.value, sizes.value_bytes) != (value, length) {
                    return Err(RDKafkaErrorCode::NotImplemented);
                }
                each(std::slice::from_raw_parts(name.cast(), sizes.name_bytes), self.bytes(value, length));
                at += 1;
            }
        }

        Ok(())
    }
}

/// What precedes the name in `rd_kafka_header_t` of the bundled librdkafka. Its API returns a C string, but a name may contain NUL.
#[repr(C)]
struct HeaderSizes {
    value_bytes: usize,
    name_bytes: usize,
    value: *const c_void,
}

impl Drop for Message<'_> {
    fn drop(&mut self) {
        // SAFETY: we own the message, and no borrows of it remain.
        unsafe { c::rd_kafka_message_destroy(self.raw) }
    }
}

/// A topic as the broker describes it.
#[derive(Clone, Debug)]
pub struct Topic {
    pub name: String,
    /// Changes when the topic is recreated. Empty from brokers older than 2.8.
    pub id: String,
    pub partitions: i32,
    pub leaderless: Vec<i32>,
}

/// The successful response to an admin request.
struct Response {
    event: *mut c::rd_kafka_event_t,
    _queue: Queue,
}

impl Response {
    /// Has `send` make a request with the given options and queue, and waits for the response. The options last only for that call.
    fn to(
        client: &Arc<Client>,
        operation: c::rd_kafka_admin_op_t,
        timeout: Duration,
        send: impl FnOnce(*mut c::rd_kafka_AdminOptions_t, *mut c::rd_kafka_queue_t),
    ) -> Result<Self, RDKafkaErrorCode> {
        let answers = Queue::new(client);
        let mut message = [0; 128];
        // SAFETY: client and queue are alive, and a request copies its options.
        unsafe {
            let options = c::rd_kafka_AdminOptions_new(client.native(), operation);
            c::rd_kafka_AdminOptions_set_request_timeout(options, millis(timeout), message.as_mut_ptr(), message.len());
            send(options, answers.queue);
            c::rd_kafka_AdminOptions_destroy(options);

            let event = c::rd_kafka_queue_poll(answers.queue, millis(2 * timeout));
            if event.is_null() {
                return Err(RDKafkaErrorCode::OperationTimedOut);
            }

            let response = Self { event, _queue: answers };
            match RDKafkaErrorCode::from(c::rd_kafka_event_error(event)) {
                RDKafkaErrorCode::NoError => Ok(response),
                error => Err(error),
            }
        }
    }
}

impl Drop for Response {
    fn drop(&mut self) {
        // SAFETY: the event is ours, and is destroyed once, before its queue.
        unsafe { c::rd_kafka_event_destroy(self.event) }
    }
}

/// Describes the named topics, omitting missing ones.
pub fn describe(client: &Arc<Client>, names: &[String], timeout: Duration) -> KafkaResult<Vec<Topic>> {
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let names = names.iter().map(|name| CString::new(name.as_str())).collect::<Result<Vec<_>, _>>()?;
    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();
    // SAFETY: the request copies the names. The response is alive while it is read.
    unsafe {
        let response =
            Response::to(client, c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS, timeout, |options, queue| {
                let topics = c::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
                c::rd_kafka_DescribeTopics(client.native(), topics, options, queue);
                c::rd_kafka_TopicCollection_destroy(topics);
            });
        response.and_then(|response| described(response.event)).map_err(KafkaError::MetadataFetch)
    }
}

/// # Safety
/// `event` is a live, successful response to `DescribeTopics`.
unsafe fn described(event: *mut c::rd_kafka_event_t) -> Result<Vec<Topic>, RDKafkaErrorCode> {
    // SAFETY: all that is read belongs to the event; `rd_kafka_error_code` accepts null.
    unsafe {
        let mut count = 0;
        let mut topics = Vec::new();
        let all = c::rd_kafka_DescribeTopics_result_topics(c::rd_kafka_event_DescribeTopics_result(event), &mut count);
        for topic in (0..count).map(|at| *all.add(at)) {
            match RDKafkaErrorCode::from(c::rd_kafka_error_code(c::rd_kafka_TopicDescription_error(topic))) {
                RDKafkaErrorCode::NoError => {}
                RDKafkaErrorCode::UnknownTopicOrPartition => continue,
                error => return Err(error),
            }

            let id = c::rd_kafka_TopicDescription_topic_id(topic);
            let mut partitions = 0;
            let infos = c::rd_kafka_TopicDescription_partitions(topic, &mut partitions);
            let leaderless = (0..partitions)
                .map(|at| *infos.add(at))
                .filter(|info| c::rd_kafka_TopicPartitionInfo_leader(*info).is_null())
                .map(|info| c::rd_kafka_TopicPartitionInfo_partition(info))
                .collect();

            let id = match (c::rd_kafka_Uuid_most_significant_bits(id), c::rd_kafka_Uuid_least_significant_bits(id)) {
                (0, 0) => String::new(),
                (high, low) => format!("{high:016x}{low:016x}"),
            };
            let name = CStr::from_ptr(c::rd_kafka_TopicDescription_name(topic)).to_string_lossy().into_owned();
            topics.push(Topic { name, id, partitions: partitions as i32, leaderless });
        }

        Ok(topics)
    }
}

/// A topic's settings; none if the broker doesn't return them.
pub fn topic_settings(client: &Arc<Client>, topic: &str, timeout: Duration) -> KafkaResult<HashMap<String, String>> {
    let topic = CString::new(topic)?;
    // SAFETY: the request copies the resource. All that is read belongs to the event, and is copied before that is destroyed.
    unsafe {
        let mut resource = c::rd_kafka_ConfigResource_new(c::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC, topic.as_ptr());
        if resource.is_null() {
            return Err(KafkaError::MetadataFetch(RDKafkaErrorCode::InvalidTopic));
        }

        let response =
            Response::to(client, c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS, timeout, |options, queue| {
                c::rd_kafka_DescribeConfigs(client.native(), &mut resource, 1, options, queue);
            });
        c::rd_kafka_ConfigResource_destroy(resource);

        let mut settings = HashMap::new();
        let mut count = 0;
        if let Ok(response) = &response {
            let result = c::rd_kafka_event_DescribeConfigs_result(response.event);
            let all = c::rd_kafka_DescribeConfigs_result_resources(result, &mut count);
            let entries = if count > 0 { c::rd_kafka_ConfigResource_configs(*all, &mut count) } else { ptr::null_mut() };
            for entry in (0..count).map(|at| *entries.add(at)) {
                let [name, value] = [c::rd_kafka_ConfigEntry_name(entry), c::rd_kafka_ConfigEntry_value(entry)]
                    .map(|text| (!text.is_null()).then(|| CStr::from_ptr(text).to_string_lossy().into_owned()));
                settings.extend(name.zip(value));
            }
        }

        Ok(settings)
    }
}

/// The names of all groups. The crate's own call also describes each of them, which is slow on a large cluster.
pub fn groups(client: &Arc<Client>, timeout: Duration) -> KafkaResult<Vec<String>> {
    // SAFETY: the client is alive, and so is the response while it is read.
    unsafe {
        let response =
            Response::to(client, c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPS, timeout, |options, queue| {
                c::rd_kafka_ListConsumerGroups(client.native(), options, queue);
            });
        response.and_then(|response| listed(response.event)).map_err(KafkaError::GroupListFetch)
    }
}

/// # Safety
/// `event` is a live, successful response to `ListConsumerGroups`.
unsafe fn listed(event: *mut c::rd_kafka_event_t) -> Result<Vec<String>, RDKafkaErrorCode> {
    // SAFETY: all that is read belongs to the event, and the arrays have `count` entries.
    unsafe {
        let result = c::rd_kafka_event_ListConsumerGroups_result(event);
        let mut count = 0;
        let errors = c::rd_kafka_ListConsumerGroups_result_errors(result, &mut count);
        if count > 0 {
            return Err(c::rd_kafka_error_code(*errors).into());
        }
        let all = c::rd_kafka_ListConsumerGroups_result_valid(result, &mut count);
        let names = (0..count).map(|at| CStr::from_ptr(c::rd_kafka_ConsumerGroupListing_group_id(*all.add(at))));
        Ok(names.map(|name| name.to_string_lossy().into_owned()).collect())
    }
}

/// Whether a client has events that a poll would serve.
pub fn has_events<C: ClientContext>(client: &rdkafka::client::Client<C>) -> bool {
    // SAFETY: the client is alive, and the handle is destroyed once. Its length is that of a consumer's queue if it forwards there.
    unsafe {
        let queue = c::rd_kafka_queue_get_main(client.native_ptr());
        let length = c::rd_kafka_queue_length(queue);
        c::rd_kafka_queue_destroy(queue);
        length > 0
    }
}

/// Unparks a thread whenever a client gets events after it had none, until this is dropped.
pub struct EventAlarm<'c> {
    queue: *mut c::rd_kafka_queue_t,
    _thread: Box<std::thread::Thread>,
    _client: PhantomData<&'c ()>,
}

impl<'c> EventAlarm<'c> {
    pub fn for_this_thread<C: ClientContext>(client: &'c rdkafka::client::Client<C>) -> Self {
        unsafe extern "C" fn unpark(_client: *mut c::rd_kafka_t, thread: *mut std::ffi::c_void) {
            // SAFETY: it is the boxed thread, which the alarm frees only after it has removed this callback.
            unsafe { &*thread.cast::<std::thread::Thread>() }.unpark();
        }

        let thread = Box::new(std::thread::current());
        // SAFETY: the client outlives the alarm, which owns the queue's handle and the callback's argument.
        let queue = unsafe {
            let queue = c::rd_kafka_queue_get_main(client.native_ptr());
            c::rd_kafka_queue_cb_event_enable(queue, Some(unpark), std::ptr::from_ref(&*thread).cast_mut().cast());
            queue
        };
        Self { queue, _thread: thread, _client: PhantomData }
    }
}

impl Drop for EventAlarm<'_> {
    fn drop(&mut self) {
        // SAFETY: the handle is valid and destroyed once. The queue's lock keeps the callback from running after its removal.
        unsafe {
            c::rd_kafka_queue_cb_event_enable(self.queue, None, std::ptr::null_mut());
            c::rd_kafka_queue_destroy(self.queue);
        }
    }
}

/// Has a producer send its queued records without lingering, for as long as this call waits for them.
pub fn flush<C: ClientContext>(producer: &rdkafka::client::Client<C>, wait: Duration) {
    // SAFETY: the client is alive. A timeout is expected; delivery reports tell the outcome.
    unsafe { c::rd_kafka_flush(producer.native_ptr(), millis(wait)) };
}

/// Looks up offsets through any client. A producer gets the ends that `read_committed` readers see.
pub fn list_offsets<C: ClientContext>(
    client: &rdkafka::client::Client<C>,
    offsets: &mut rdkafka::TopicPartitionList,
    wait: Duration,
) -> KafkaResult<()> {
    // SAFETY: client and list are alive, and nobody else uses the list.
    match unsafe { c::rd_kafka_offsets_for_times(client.native_ptr(), offsets.ptr(), millis(wait)) }.into() {
        RDKafkaErrorCode::NoError => Ok(()),
        error => Err(KafkaError::OffsetFetch(error)),
    }
}

/// The end offset and the leader epoch of a topic's first partitions. The epoch is -1 if the broker doesn't tell.
pub fn log_ends(client: &Client, topic: &str, partitions: i32) -> KafkaResult<Vec<(i64, i32)>> {
    let mut ends = list((0..partitions).map(|at| (topic, at, Offset::End)))?;
    list_offsets(client.consumer.client(), &mut ends, client.lookup_timeout())?;
    let end = |(at, one): (usize, TopicPartitionListElem<'_>)| match one.error().map(|()| one.offset())? {
        // SAFETY: the list is alive, and has this element.
        Offset::Offset(end) => Ok((end, unsafe { c::rd_kafka_topic_partition_get_leader_epoch((*ends.ptr()).elems.add(at)) })),
        _ => Err(KafkaError::OffsetFetch(RDKafkaErrorCode::LeaderNotAvailable)),
    };
    ends.elements().into_iter().enumerate().map(end).collect()
}

/// A token for OAUTHBEARER.
pub struct Token {
    pub value: String,
    pub principal: String,
    /// Milliseconds since 1970.
    pub expires_ms: i64,
}

/// Gives a client its next token, with SASL extensions; or says why that is refused.
pub fn set_token<C: ClientContext>(
    client: &rdkafka::client::Client<C>,
    token: &Token,
    extensions: &[(String, String)],
) -> Result<(), String> {
    // librdkafka's own message would quote the token.
    if !token.value.bytes().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace() && byte != 0x0C) {
        return Err("the token contains characters other than printable ASCII".to_owned());
    }

    let text = |text: &String| CString::new(text.as_str()).map_err(|_| "the token contains a NUL character".to_owned());
    let value = text(&token.value)?;
    let principal = text(&token.principal)?;
    let extensions = extensions.iter().flat_map(|(name, value)| [name, value]).map(text).collect::<Result<Vec<_>, _>>()?;
    let mut pointers = Vec::from_iter(extensions.iter().map(|text| text.as_ptr()));

    let mut message = [0; 256];
    // SAFETY: the client is alive, the call copies all texts, and it leaves `message` NUL-terminated.
    unsafe {
        let error = c::rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            value.as_ptr(),
            token.expires_ms,
            principal.as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            message.as_mut_ptr(),
            message.len(),
        );

        match RDKafkaErrorCode::from(error) {
            RDKafkaErrorCode::NoError => Ok(()),
            _ => Err(CStr::from_ptr(message.as_ptr()).to_string_lossy().into_owned()),
        }
    }
}

/// Tells a client why there is no new token, which it reports as an error.
pub fn set_token_failure<C: ClientContext>(client: &rdkafka::client::Client<C>, reason: &str) {
    let reason = CString::new(reason.replace('\0', " ")).unwrap_or_default();
    // SAFETY: the client is alive, and the call copies the text.
    unsafe { c::rd_kafka_oauthbearer_set_token_failure(client.native_ptr(), reason.as_ptr()) };
}

/// The partition that the Java client chooses for a key.
pub fn partition_of_key(key: &[u8], partitions: i32) -> i32 {
    let none = ptr::null_mut();
    let partitions = partitions.max(1);
    // SAFETY: this partitioner reads nothing but the key.
    unsafe { c::rd_kafka_msg_partitioner_murmur2(ptr::null(), key.as_ptr().cast(), key.len(), partitions, none, none) }
}

#[cfg(test)]
mod tests {
    /// librdkafka doesn't promise that batches may be taken from several queues of one client while partitions are paused and
    /// resumed. In this version that is safe if each partition has one thread, which also pauses it.
    #[test]
    fn batch_consumption_was_reviewed_for_this_librdkafka() {
        let version = rdkafka::util::get_rdkafka_version().1;
        assert!(
            version.starts_with("2.16."),
            "review rd_kafka_q_serve_rkmessages in librdkafka {version}, then update this test"
        );
    }
}

//! The native reader and librdkafka deliver the same records.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use rdkafka::admin::AdminOptions;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::broker::{Broker, SHARED, done};
use super::proxy::Proxy;
use super::*;
use crate::connect::SourcePoll;
use crate::error::Code;

pub const NATIVE: &str = "'scan.reader' = 'native'";
pub const LIBRDKAFKA: &str = "'scan.reader' = 'librdkafka'";

const TABLE: &str = "t (k STRING, v STRING, p INT METADATA FROM 'partition', o BIGINT METADATA FROM 'offset',
    e INT METADATA FROM 'leader-epoch', ts TIMESTAMP_LTZ(3) METADATA FROM 'timestamp', kind STRING METADATA FROM 'timestamp-type',
    h ARRAY<ROW<`key` STRING, `value` BYTES>> METADATA FROM 'header-list')";
const RAW: &str = "'key.format' = 'raw', 'key.fields' = 'k', 'value.format' = 'raw', 'value.fields-include' = 'EXCEPT_KEY'";

/// All rows with their metadata, once both readers agree on them.
fn read_both(broker: &Broker, topic: &str, options: &[&str]) -> Vec<String> {
    let [native, reference] = [NATIVE, LIBRDKAFKA].map(|reader| {
        let table = broker.table(TABLE, topic, &[options, &[RAW, BOUNDED, reader]].concat());
        select(&table, "SELECT * FROM t", 1 + random(3) as usize)
    });
    assert!(native == reference, "{topic}, {options:?}: {:?}", native.iter().zip(&reference).find(|(a, b)| a != b));
    native
}

/// Records of many sizes for three partitions, with and without keys and headers.
fn send(producer: &BaseProducer, topic: &str, numbers: std::ops::Range<i64>) {
    for n in numbers {
        let key = format!("k{}", n % 50);
        let value = format!("{n}{}", "é".repeat((n * n % 300) as usize));
        let headers = [Some("x"), None].into_iter().take((n % 3) as usize);
        let headers = headers.fold(OwnedHeaders::new(), |all, value| all.insert(Header { key: "same\0name", value }));
        let record = BaseRecord::to(topic).partition((n % 3) as i32).timestamp(1_700_000_000_000 - n * 7919 % 100_000);
        producer.send(BaseRecord { key: (n % 7 > 0).then_some(&key), ..record.payload(&value).headers(headers) }).unwrap();
    }

    producer.flush(TEST_TIMEOUT).unwrap();
}

#[test]
fn every_codec_is_read_from_producers_and_from_the_broker() {
    // The broker compresses with Java's libraries, whose Snappy has its own framing.
    for (codec, is_of_broker) in ["gzip", "snappy", "lz4", "zstd"].into_iter().flat_map(|codec| [(codec, false), (codec, true)]) {
        let topic = &format!("codec-{codec}-{is_of_broker}");
        let of_broker = [("compression.type", codec), ("message.timestamp.type", "LogAppendTime")];
        SHARED.topic_with(topic, 3, if is_of_broker { &of_broker } else { &[] });
        let mut config = SHARED.config();
        config.set("compression.type", if is_of_broker { "none" } else { codec }).set("linger.ms", "100");
        send(&config.create().unwrap(), topic, 0..1000);
        assert_eq!(read_both(&SHARED, topic, &[]).len(), 1000, "{topic}");
    }
}

#[test]
fn interleaved_transactions_are_read_alike_with_any_fetch_size_start_and_isolation() {
    let topic = "interleaved";
    SHARED.topic(topic, 3);

    let producers = ["a", "b"].map(|name| -> BaseProducer {
        let mut config = SHARED.config();
        config.set("transactional.id", format!("{topic}-{name}")).set("batch.num.messages", "4").create().unwrap()
    });
    for producer in &producers {
        producer.init_transactions(TEST_TIMEOUT).unwrap();
    }
    let mut committed = 0;

    // Each combination of commit and abort follows another.
    for round in 0..8 {
        for producer in &producers {
            producer.begin_transaction().unwrap();
        }

        for turn in 0..4 {
            send(&producers[turn as usize % 2], topic, round * 80 + turn * 20..round * 80 + turn * 20 + 20);
        }

        for (at, producer) in producers.iter().enumerate() {
            if (round >> at) & 1 == 1 {
                producer.commit_transaction(TEST_TIMEOUT).unwrap();
                committed += 40;
            } else {
                producer.abort_transaction(TEST_TIMEOUT).unwrap();
            }
        }
    }

    assert_eq!(SHARED.read(topic, 3).len(), committed);

    // Smaller than most batches, so that responses are cut off.
    let small = "'properties.fetch.max.bytes' = '1500', 'properties.max.partition.fetch.bytes' = '1000'";
    let later = "'scan.startup.mode' = 'specific-offsets',
        'scan.startup.specific-offsets' = 'partition:0,offset:33;partition:1,offset:61;partition:2,offset:130'";
    assert_eq!(read_both(&SHARED, topic, &[]).len(), committed);
    assert_eq!(read_both(&SHARED, topic, &[small]).len(), committed);
    assert_eq!(read_both(&SHARED, topic, &["'properties.isolation.level' = 'read_uncommitted'"]).len(), 640);
    assert!((1..committed).contains(&read_both(&SHARED, topic, &[later, small]).len()));
}

#[test]
fn a_compacted_topic_is_read_alike() {
    let settings = [("cleanup.policy", "compact"), ("segment.ms", "100"), ("min.cleanable.dirty.ratio", "0")];
    SHARED.topic_with("thinned", 1, &settings);
    SHARED.send("thinned", (0..500).map(|n| (0, format!("k{}", n * n % 101), n.to_string())));
    std::thread::sleep(Duration::from_millis(200));
    // It starts a new segment, so that the first can be cleaned.
    SHARED.send("thinned", [(0, "last", "500")]);
    until(|| SHARED.read("thinned", 1).len() == 52);
    assert_eq!(read_both(&SHARED, "thinned", &[]).len(), 52);
}

#[test]
fn librdkafka_takes_over_unless_the_table_asks_for_the_native_reader() {
    let broker = &*SHARED;
    let sum = "SELECT count(*) AS c, sum(n) AS s FROM t";
    broker.topic("takeover", 1);
    let rack = "'properties.client.rack' = 'a'";
    let table = |options: &[&str]| broker.table("t (n BIGINT)", "takeover", &[options, &[BOUNDED]].concat());
    let refusal = |options: &[&str]| run(job(&(table(options) + reading::TOTALS))).unwrap_err();
    for numbers in [0..10, 10..29, 29..30] {
        broker.send_numbers("takeover", 1, numbers);
    }
    assert_eq!(select(&table(&[rack]), sum, 1), ["30 435"]);
    let error = refusal(&[rack, NATIVE]);
    assert!(error.code == Code::InvalidOption && error.message.contains("client.rack"), "{error}");

    // The native reader has delivered the first batches when it finds the last one in a format from before Kafka 0.11.
    let path = broker.home.join("kafka/data/takeover-0/00000000000000000000.log");
    let log = std::fs::read(&path).unwrap();
    let after = |at: &usize| Some(at + 12 + u32::from_be_bytes(*log.get(at + 8..)?.first_chunk()?) as usize);
    let body = std::iter::successors(Some(0), after).filter(|at| *at < log.len()).last().unwrap() + 12;
    let message = message_of_format_1(r#"{"n":1029}"#, log.len() - body);
    std::fs::File::options().write(true).open(&path).unwrap().write_all_at(&message, body as u64).unwrap();
    assert_eq!(select(&table(&[]), sum, 1), ["30 1435"]);
    let error = refusal(&[NATIVE]);
    assert!(error.message.contains("message format 1"), "{error}");
}

fn through(proxy: &Proxy, table: &str) -> String {
    table.replace(&format!(":{}'", SHARED.port), &format!(":{}'", proxy.port))
}

/// A bounded table of numbers that is read through a proxy.
fn behind(proxy: &Proxy, topic: &str, options: &[&str]) -> String {
    through(proxy, &SHARED.table("t (n BIGINT)", topic, &[options, &[BOUNDED]].concat()))
}

/// Makes the broker offer Fetch and Metadata only up to these versions.
fn offering(fetch: u8, metadata: u8) -> Proxy {
    Proxy::changing(SHARED.port, move |response| {
        // Where the list of requests begins, and the size of an entry, in versions 0 and 3 of ApiVersions.
        for (first, size) in [(14, 6), (11, 7)] {
            if (0..4).all(|key| response.get(first + key * size..first + key * size + 2) == Some(&[0, key as u8])) {
                response[first + size + 5] = fetch;
                response[first + 3 * size + 5] = metadata;
            }
        }
    })
}

#[test]
fn older_versions_of_requests_give_the_same_rows() {
    let topic = "older-versions";
    SHARED.topic(topic, 3);
    send(&SHARED.producer(), topic, 0..300);
    SHARED.begin_transaction(topic, 1, 0..5).abort_transaction(TEST_TIMEOUT).unwrap();
    send(&SHARED.producer(), topic, 300..600);

    let small = "'properties.fetch.max.bytes' = '1500', 'properties.max.partition.fetch.bytes' = '1000'";
    let table = SHARED.table(TABLE, topic, &[RAW, BOUNDED, NATIVE, small]);
    let expected = read_both(&SHARED, topic, &[]);
    assert_eq!(expected.len(), 600);

    // The oldest, those of Event Hubs, the first with sessions, Kafka 2.3, names with ids, and the reverse.
    for (fetch, metadata) in [(4, 4), (6, 5), (7, 7), (11, 8), (12, 11), (13, 9)] {
        assert!(select(&through(&offering(fetch, metadata), &table), "SELECT * FROM t", 2) == expected, "{fetch}, {metadata}");
    }

    let error = run(job(&(behind(&offering(11, 3), topic, &[NATIVE]) + reading::TOTALS))).unwrap_err();
    assert!(error.message.contains("versions 4 to 12 of Metadata"), "{error}");
}

#[test]
fn idle_partitions_are_not_listed_and_an_evicted_session_is_replaced() {
    SHARED.topic("sessions", 8);
    let empty = Arc::new(AtomicUsize::new(0));
    let count = empty.clone();
    let proxy = Proxy::changing(SHARED.port, move |response| {
        // Length, correlation id, tags, throttle time, error, session id, no topics, tags.
        if let [0, 0, 0, 17, _, _, _, _, 0, 0, 0, 0, 0, 0, error @ 0, _, _, _, _, 1, 0] = response
            && count.fetch_add(1, Ordering::Relaxed).is_multiple_of(3)
        {
            *error = kafka_protocol::ResponseError::FetchSessionIdNotFound.code() as u8;
        }
    });

    let table = through(&proxy, &SHARED.table("t (n BIGINT)", "sessions", &[NATIVE]));
    let pipeline = job(&(table + reading::TOTALS)).cores(1).start().unwrap();
    for count in [10, 20, 30] {
        let before = empty.load(Ordering::Relaxed);
        until(|| empty.load(Ordering::Relaxed) > before + 3);
        SHARED.send_numbers("sessions", 8, count - 10..count);
        until(|| view(&pipeline) == [format!("{count} {}", count * (count - 1) / 2)]);
    }
}

#[test]
fn librdkafka_takes_over_when_the_broker_names_a_preferred_replica() {
    SHARED.topic("preferred", 1);
    SHARED.send_numbers("preferred", 1, 0..30);

    let naming_once = || {
        // The last stable offset, the first offset, no aborted transactions, and no preferred replica.
        let usual = [&30_i64.to_be_bytes()[..], &[0; 8], &[1], &[0xff; 4]].concat();
        let has_named = AtomicBool::new(false);
        Proxy::changing(SHARED.port, move |response| {
            if let Some(at) = find(response, &usual).filter(|_| !has_named.swap(true, Ordering::Relaxed)) {
                response[at + 17..at + 21].copy_from_slice(&1_i32.to_be_bytes());
            }
        })
    };
    assert_eq!(select(&behind(&naming_once(), "preferred", &[]), "SELECT count(*) AS c FROM t", 1), ["30"]);

    let error = run(job(&(behind(&naming_once(), "preferred", &[NATIVE]) + reading::TOTALS))).unwrap_err();
    assert!(error.message.contains("fetches from followers"), "{error}");
}

#[test]
fn lookups_take_as_long_as_the_request_timeout_allows() {
    SHARED.topic("slow-lookups", 1);
    SHARED.send_numbers("slow-lookups", 1, 0..10);

    let proxy = Proxy::changing(SHARED.port, |response| {
        let is_metadata_of_topic = find(response, b"127.0.0.1").and(find(response, b"slow-lookups")).is_some();
        if is_metadata_of_topic {
            std::thread::sleep(crate::client::REQUEST + Duration::from_millis(200));
        }
    });

    let table = behind(&proxy, "slow-lookups", &["'properties.request.timeout.ms' = '60000'"]);
    assert_eq!(select(&table, "SELECT count(*) AS c FROM t", 1), ["10"]);
}

/// A fetch by name goes on at its old offset if the new topic has it. There are several rounds, as the assigner may notice first.
#[test]
fn no_record_of_a_recreated_topic_is_delivered_at_the_old_offsets() {
    let topic = "recreated-longer";
    SHARED.topic(topic, 1);
    SHARED.send_numbers(topic, 1, 0..10);

    let table = |reader| SHARED.table("t (n BIGINT)", topic, &[reader, "'scan.on-data-loss' = 'continue'"]);
    let tables = [table(NATIVE), table(LIBRDKAFKA), through(&offering(11, 12), &table(NATIVE))];
    let pipelines = tables.map(|table| job(&(table + reading::TOTALS)).start().unwrap());

    let mut count = 10;
    let mut sum = 45;
    for length in [20, 30, 40] {
        until(|| pipelines.iter().all(|pipeline| view(pipeline) == [format!("{count} {sum}")]));
        done(SHARED.admin.delete_topics(&[topic], &AdminOptions::new())).unwrap();
        SHARED.topic(topic, 1);
        SHARED.send_numbers(topic, 1, 0..length);
        count += length;
        sum += length * (length - 1) / 2;
    }

    until(|| pipelines.iter().all(|pipeline| view(pipeline) == [format!("{count} {sum}")]));
}

/// The runtime pauses after an empty idle poll of under 1 ms, which would delay the next record.
#[test]
fn a_reader_waits_for_the_next_record_itself() {
    SHARED.topic("prompt", 1);
    let mut reading = offsets::Reading::start("prompt", None);
    for n in 0..3 {
        SHARED.send_numbers("prompt", 1, n..n + 1);
        reading.until_rows(1).unwrap();
        until(|| {
            let began = Instant::now();
            let mut events = Vec::new();
            let is_idle = reading.reader.poll(3, &mut events).unwrap() == SourcePoll::Idle && events.is_empty();
            assert!(!is_idle || began.elapsed() >= Duration::from_millis(1));
            is_idle
        });
    }
}

/// Checksum, format, attributes, timestamp, no key, and the value, padded so that all has `size` bytes.
fn message_of_format_1(value: &str, size: usize) -> Vec<u8> {
    let value = format!("{value:0$}", size - 22);
    let checked = [&[1, 0][..], &[0; 8], &[0xff; 4], &(value.len() as u32).to_be_bytes(), value.as_bytes()].concat();
    let mut crc = flate2::Crc::new();
    crc.update(&checked);
    [&crc.sum().to_be_bytes(), &checked[..]].concat()
}

//! Records of other libraries, damaged records, and a registry that fails.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use serde_json::{Value, json};
use tiderace_engine::Pipeline;
use tiderace_engine::connect::random::{RandomStream, below_wide};
use tiderace_engine::connect::{Options, RowKind};
use tiderace_engine::error::Code;
use tiderace_engine::format::Decoded;
use tiderace_engine::format::records::{RecordDecoder, RecordFormat, RecordTable, Records};

use crate::cases::{Case, cases, connectors, json, until};

/// Serves a case's schemas to `user:hidden`, with their numbers as ids and subjects. Fails with the status, unless that is 200.
pub fn registry(case: &Case) -> (String, Arc<AtomicU16>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://user:hidden@{}", listener.local_addr().unwrap());
    let status = Arc::new(AtomicU16::new(200));
    let schemas = case.schemas.clone();
    let told = status.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let head: Vec<String> =
                BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
            let id = head[0].split(['/', ' ', '?']).find_map(|part| part.parse().ok()).unwrap_or(schemas.len() - 1);
            let (status, mut body) = match (told.load(Ordering::Relaxed), schemas.get(id)) {
                _ if !head.iter().any(|line| line.ends_with("Basic dXNlcjpoaWRkZW4=")) => (401, json!({})),
                (200, Some(schema)) => (200, schema.clone()),
                (200, None) => (404, json!({ "error_code": 40403 })),
                (status, _) => (status, json!({})),
            };
            body["id"] = id.into();
            drop(stream.write_all(format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}").as_bytes()));
        }
    });

    (url, status)
}

pub fn planned<T>(case: &Case, url: &str, make: impl Fn(&RecordFormat, &RecordTable<'_>) -> T) -> T {
    let pipeline =
        Pipeline::start(&format!("CREATE TABLE t ({}) WITH ('connector' = 'memory'); SELECT * FROM t", case.columns)).unwrap();
    let schema = pipeline.input("t").unwrap().schema().clone();
    let options = &Options::new(case.options(url).into_iter().map(|(key, value)| (key, value, None)));
    let table = RecordTable { declared: schema.clone(), schema, metadata: Vec::new(), is_key: false, topic: Some("t"), options };
    make(connectors().format(&case.format).unwrap(), &table)
}

pub fn decoder(case: &Case, url: &str) -> Box<dyn RecordDecoder> {
    planned(case, url, |format, table| (format.decoders)(table).unwrap()().unwrap())
}

pub fn decode(decoder: &mut dyn RecordDecoder, records: &[Vec<u8>]) -> (Decoded, Vec<Value>) {
    for (ordinal, record) in (0..).zip(records) {
        until(|| decoder.waits_for(record).unwrap().is_none());
        decoder.push(ordinal, record);
    }

    let decoded = decoder.finish().unwrap();
    let mut outcomes = vec![json!([]); records.len()];
    for bad in &decoded.rejected {
        outcomes[bad.position.unwrap() as usize] = bad.code.to_string().into();
    }

    for (at, row) in json(&decoded.rows).into_iter().enumerate() {
        outcomes[decoded.lines[at] as usize].as_array_mut().unwrap().push(json!([decoded.weights.get(at), row]));
    }

    (decoded, outcomes)
}

#[test]
fn records_of_other_libraries_are_read_and_written() {
    for case in cases() {
        let url = registry(&case).0;
        let records = case.records(|at| at as u32);
        let (decoded, outcomes) = decode(&mut *decoder(&case, &url), &records);
        assert_eq!(outcomes, case.expected(), "{}: {:?}", case.name, decoded.rejected);

        if case.writes {
            let mut encoder = planned(&case, &url, |format, table| (format.encoders)(table).unwrap()().unwrap());
            until(|| encoder.waits_for().unwrap().is_none());
            let kinds: Vec<_> = (0..records.len())
                .map(|at| if decoded.weights.get(at) > 0 { RowKind::Insert } else { RowKind::Delete })
                .collect();
            let mut out = Records::default();
            encoder.encode(&decoded.rows, Some(&kinds), &mut out).unwrap();
            assert_eq!(out.iter().map(|(_, bytes)| bytes.unwrap().to_vec()).collect::<Vec<_>>(), records, "{}", case.name);
        }
    }
}

#[test]
fn a_damaged_record_costs_only_itself() {
    let mut state = 1_u64;
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    };
    for case in cases() {
        let frame = if case.schemas.is_empty() { 0 } else { 5 };
        let mut good: Vec<_> = case.records(|at| at as u32).into_iter().zip(case.expected()).collect();
        good.retain(|(record, expected)| expected.is_array() && record.len() > frame);

        let mut records = Vec::new();
        for (record, _) in good.iter().cycle().take(600) {
            let mut damaged = record.clone();
            let at = frame + below(record.len() - frame);
            match below(3) {
                0 => damaged.truncate(at),
                1 => damaged[at] = below(256) as u8,
                _ => drop(damaged.splice(at..at, vec![0xFF; below(10)])),
            }
            records.extend([damaged, record.clone()]);
        }

        let (decoded, outcomes) = decode(&mut *decoder(&case, &registry(&case).0), &records);
        assert!(!decoded.rejected.is_empty() && decoded.rejected.iter().all(|bad| bad.code != Code::Internal));

        for (pair, (_, expected)) in outcomes.chunks(2).zip(good.iter().cycle()) {
            assert_eq!(pair[1], *expected, "{}", case.name);
        }
    }
}

#[test]
fn no_record_is_given_up_for_a_fault_of_the_registry() {
    let case = cases().into_iter().find(|case| case.name == "evolution").unwrap();
    let (url, status) = registry(&case);
    let records = case.records(|at| at as u32);
    let mut decoder = decoder(&case, &url);
    decode(&mut *decoder, &records[..1]);

    for refusal in [401, 404] {
        status.store(refusal, Ordering::Relaxed);
        until(|| {
            decoder
                .waits_for(&records[1])
                .map(Option::unwrap)
                .is_err_and(|e| e.code == Code::RegistryRefused && !e.message.contains("hidden"))
        });
    }

    status.store(503, Ordering::Relaxed);
    until(|| decoder.waits_for(&records[1]).unwrap().unwrap().contains("HTTP status 503"));
    assert_eq!(decoder.waits_for(&records[0]).unwrap(), None, "a known schema doesn't wait");

    status.store(200, Ordering::Relaxed);
    assert_eq!(decode(&mut *decoder, &records).1, case.expected());
}

#[test]
fn https_with_a_certificate_and_a_token() {
    let [ours, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    let provider = Arc::new(tiderace_tls::provider());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(other.cert.der().clone()).unwrap();

    let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build().unwrap();
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(ours.signing_key.serialize_der().into());
    let config =
        Arc::new(config.with_client_cert_verifier(clients).with_single_cert(vec![ours.cert.der().clone()], key).unwrap());
    let mut case = cases().into_iter().find(|case| case.name == "primitive").unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let body = case.schemas[0].to_string();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let records = case.records(|_| 1);

    std::thread::spawn(move || {
        for socket in listener.incoming().map(Result::unwrap) {
            let mut stream = rustls::StreamOwned::new(rustls::ServerConnection::new(config.clone()).unwrap(), socket);
            if BufReader::new(&mut stream).lines().map_while(Result::ok).any(|line| line.ends_with("Bearer token")) {
                drop(stream.write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes()));
            }
        }
    });

    case.options.insert("bearer-auth.token".into(), "token".into());
    case.options.insert("ssl.keystore.location".into(), other.cert.pem() + &other.signing_key.serialize_pem());
    case.options.insert("ssl.truststore.location".into(), other.cert.pem());

    let mut distrusting = decoder(&case, &url);
    until(|| distrusting.waits_for(&records[0]).unwrap().unwrap().contains("invalid peer certificate"));
    case.options.insert("ssl.truststore.location".into(), ours.cert.pem());
    assert_eq!(decode(&mut *decoder(&case, &url), &records).1, case.expected());
}

#[test]
fn a_long_value_that_debezium_did_not_send_is_marked_for_upserts_and_otherwise_refused() {
    let row = json!({ "type": "record", "name": "Row", "fields": [
        { "name": "id", "type": "int" },
        { "name": "text", "type": "string" },
        { "name": "numbers", "type": { "type": "array", "items": ["null", "int"] } },
    ] });

    let envelope = json!({ "type": "record", "name": "Envelope", "fields": [
        { "name": "before", "type": ["null", row] },
        { "name": "after", "type": ["null", "Row"] },
        { "name": "op", "type": "string" },
    ] });

    let mut case = Case::new("debezium-avro-confluent", "id INT NOT NULL, text STRING, numbers ARRAY<INT>", &[]);
    case.schemas.push(json!({ "schema": envelope.to_string() }));

    const UNSENT: &[u8] = b"__debezium_unavailable_value";

    let numbers = UNSENT.iter().flat_map(|byte| [2, byte << 1 | 0x80, 1]);
    let numbers = Vec::from_iter([2 * UNSENT.len() as u8].into_iter().chain(numbers));

    // The frame, no old row, and a new one with the id 1.
    let record = |text: &[u8], numbers: &[u8], op: u8| {
        [&[0, 0, 0, 0, 0, 0, 2, 2, 2 * text.len() as u8], text, numbers, &[0, 2, op]].concat()
    };

    let mut upserts = planned(&case, &registry(&case).0, |format, table| {
        let key = [(tiderace_engine::connect::UPSERT_KEY.to_owned(), String::new())];
        let mut fields = table.declared.fields().to_vec();
        fields[0] = Arc::new(fields[0].as_ref().clone().with_metadata(std::collections::HashMap::from(key)));
        let declared = Arc::new(arrow::datatypes::Schema::new(fields));
        (format.decoders)(&RecordTable { declared, schema: table.schema.clone(), metadata: Vec::new(), ..*table }).unwrap()()
            .unwrap()
    });

    let inserts = [record(UNSENT, &[], b'c'), record(b"a", &numbers, b'c'), record(&[UNSENT, b"?"].concat(), &[], b'c')];
    let (_, outcomes) = decode(&mut *upserts, &inserts);
    assert_eq!(outcomes[..2], ["TR-3108", "TR-3108"]);
    assert!(outcomes[2].is_array());

    let updates = [record(b"a", &[], b'u'), record(UNSENT, &numbers, b'u'), record(b"a", &[], b'c')];
    let marks = Vec::from_iter((0..).zip(&updates).map(|(ordinal, record)| upserts.push_upsert(ordinal, record)));
    assert_eq!(marks, [Some(vec![]), Some(vec![1, 2]), None]);

    case.options.extend([("unavailable-value-placeholder".to_owned(), "<same>".to_owned())]);
    let inserts = [record(b"<same>", &[], b'c'), record(UNSENT, &[], b'c')];
    let (_, outcomes) = decode(&mut *decoder(&case, &registry(&case).0), &inserts);
    assert!(outcomes[0] == "TR-3108" && outcomes[1].is_array(), "{outcomes:?}");
}

#[test]
fn a_debezium_row_has_the_same_image_as_a_new_row_and_as_an_old_one() {
    let row = json!({ "type": "record", "name": "Row", "fields": [
        { "name": "id", "type": "int" },
        { "name": "unread", "type": "int" },
    ] });
    let envelope = json!({ "type": "record", "name": "Envelope", "fields": [
        { "name": "before", "type": ["null", row] },
        { "name": "after", "type": ["Row", "null"] },
        { "name": "op", "type": "string" },
        { "name": "source", "type": { "type": "record", "name": "Source", "fields": [{ "name": "txId", "type": "long" }] } },
    ] });

    let mut case = Case::new("debezium-avro-confluent", "id INT", &[]);
    case.schemas.push(json!({ "schema": envelope.to_string() }));
    let mut decoder = decoder(&case, &registry(&case).0);

    // After the frame, the rows (1, 1) and (1, 2): an insert of the first, its update to the second, and the delete of that.
    // The last two have one transaction.
    let changes: [&[u8]; 3] = [&[0, 0, 2, 2, 2, b'c', 2], &[2, 2, 2, 0, 2, 4, 2, b'u', 4], &[2, 2, 4, 2, 2, b'd', 4]];
    let records = changes.map(|change| [&[0; 5], change].concat());
    decode(&mut *decoder, &records);

    let mut images = Vec::new();
    for record in &records {
        decoder.row_images(record, &mut images);
    }

    let [first, first_as_old, second, second_as_old] = images[..] else { panic!("{images:?}") };
    assert_eq!([first.hash, second.hash], [first_as_old.hash, second_as_old.hash]);
    assert_ne!(first.hash, second.hash);
    assert_eq!(second.transaction, second_as_old.transaction);
    assert_ne!(first.transaction, second.transaction);
}

/// A record of [`FLAT_FIELDS`], each in a union with null; sometimes damaged.
fn flat_record(below: &mut impl FnMut(u64) -> u64) -> Vec<u8> {
    let mut record = Vec::new();
    for (at, (.., kind, size)) in FLAT_FIELDS.into_iter().enumerate() {
        let is_null = below(12) == 0;
        record.push(if is_null == (at % 2 == 0) { 0 } else { 2 });

        match kind {
            _ if is_null => {}
            "string" | "bytes" => {
                let length = below(size);
                record.push(2 * length as u8);
                record.extend((0..length).map(|_| below(128) as u8));
            }
            "float" | "double" => record.extend((0..size).map(|_| below(256) as u8)),
            _ => {
                let mut number = below(u64::MAX) >> (63 - below(size));
                while number >= 0x80 {
                    record.push(number as u8 | 0x80);
                    number >>= 7;
                }
                record.push(number as u8);
            }
        }
    }

    let at = below(record.len() as u64) as usize;
    match below(30) {
        0 => record.truncate(at),
        1..4 => record[at] = below(256) as u8,
        _ => {}
    }

    record
}

/// The SQL type, the logical type, Avro's type, and the most bits of a number or bytes of another value. Some are out of range.
const FLAT_FIELDS: [(&str, &str, &str, u64); 10] = [
    ("BIGINT NOT NULL", "", "long", 64),
    ("SMALLINT", "", "int", 17),
    ("STRING", "", "string", 60),
    ("BOOLEAN", "", "boolean", 1),
    ("REAL", "", "float", 4),
    ("DOUBLE", "", "double", 8),
    ("DECIMAL(14, 2)", "decimal", "bytes", 7),
    ("DATE", "date", "int", 23),
    ("TIMESTAMP_LTZ(3)", "timestamp-millis", "long", 50),
    ("STRING", "", "string", 20),
];

#[test]
fn avro_records_are_read_in_place_as_one_by_one() {
    let fields = FLAT_FIELDS.iter().enumerate().map(|(at, (_, logical, kind, _))| {
        let mut branches = [json!("null"), json!({ "type": kind, "logicalType": logical, "precision": 14, "scale": 2 })];
        branches.rotate_left(at % 2);
        json!({ "name": format!("c{at}"), "type": branches })
    });

    let schema = json!({ "type": "record", "name": "r", "fields": Vec::from_iter(fields) });
    for seed in 0..6 {
        let random = RandomStream::new(seed, 0);
        let mut indexes = 0..;
        let mut below = |bound| below_wide(random.word(indexes.next().unwrap()), bound);
        let columns = (0..).zip(FLAT_FIELDS).filter(|(at, _)| at % 4 != seed).map(|(at, (sql, ..))| format!("c{at} {sql}, "));
        let mut case = Case::new("avro-confluent", &(String::from_iter(columns) + "absent ARRAY<INT>"), &[]);
        case.schemas.push(json!({ "schema": schema.to_string() }));

        let records = Vec::from_iter((0..1000).map(|_| [vec![0; 5], flat_record(&mut below)].concat()));
        let mut decoder = decoder(&case, &registry(&case).0);
        let (expected, _) = decode(&mut *decoder, &records);

        let input = records.concat();
        let mut end = 0;
        let mut at = 0;
        let mut in_place = 0;
        let spans = Vec::from_iter(records.iter().map(|record| {
            end += record.len();
            end - record.len()..end
        }));
        while at < records.len() {
            let count = decoder.push_run(at as u64, &input, &spans[at..]);
            if let Some(record) = records.get(at + count) {
                decoder.push((at + count) as u64, record);
            }
            at = at + count + 1;
            in_place += count;
        }

        let actual = decoder.finish().unwrap();
        assert!(in_place > 500 && in_place + 30 > actual.lines.len() && actual.rejected.len() > 50, "seed {seed}: {in_place}");
        assert_eq!(
            (actual.rejected, actual.lines, actual.rows),
            (expected.rejected, expected.lines, expected.rows),
            "seed {seed}"
        );
    }
}

//! What Confluent's registry and serializers do, with a mock registry.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use arrow::array::RecordBatch;
use serde_json::{Value, json};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::format::records::Records;

use crate::cases::{Case, until};
use crate::records::{decode, decoder, planned};

/// Answers a path with its query; `None` is "schema not found".
pub fn mock(mut answer: impl FnMut(&str) -> Option<Value> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let head: Vec<_> = BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
            let path = head[0].split(' ').nth(1).unwrap().replace("%3A", ":");
            let (status, body) = answer(&path).map_or((404, json!({ "error_code": 40403 })), |body| (200, body));
            drop(stream.write_all(format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}").as_bytes()));
        }
    });

    url
}

/// A registry whose only schema has the id 1.
fn serving(language: &'static str, schema: &impl ToString) -> String {
    let schema = schema.to_string();
    mock(move |_| Some(json!({ "id": 1, "schemaType": language, "schema": schema })))
}

fn framed(bytes: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 0, 1], bytes].concat()
}

/// The record's row, or its error code.
fn read(case: &Case, record: Vec<u8>) -> Value {
    let outcome = decode(&mut *decoder(case, ""), &[record]).1.remove(0);
    outcome.pointer("/0/1").unwrap_or(&outcome).clone()
}

fn rows(case: &Case, record: Vec<u8>) -> RecordBatch {
    decode(&mut *decoder(case, ""), &[record]).0.rows
}

fn write(case: &Case, rows: &RecordBatch) -> Result<Vec<u8>, Diagnostic> {
    let mut encoder = planned(case, "", |format, table| (format.encoders)(table))?()?;
    let mut out = Records::default();
    let mut waits = Ok(None);
    until(|| {
        waits = encoder.waits_for();
        !matches!(waits, Ok(Some(_)))
    });
    waits.and_then(|_| encoder.encode(rows, None, &mut out)).map(|()| out.bytes)
}

fn avro(columns: &str, url: &str) -> Case {
    Case::new("avro-confluent", columns, &[("url", url)])
}

fn seven() -> RecordBatch {
    rows(&Case::new("avro", "n INT NOT NULL", &[]), vec![14])
}

#[test]
fn ids_and_references_are_resolved_in_the_context_of_the_subject() {
    let mut has_lagged = false;
    let url = mock(move |path| match path {
        "/subjects/:.other:color/versions/1?deleted=true" if !std::mem::replace(&mut has_lagged, true) => None,
        "/schemas/ids/1?subject=:.other:t-value" => Some(json!({
            "schema": json!({ "type": "record", "name": "R", "fields": [{ "name": "c", "type": "Color" }] }).to_string(),
            "references": [{ "name": "Color", "subject": "color", "version": 1 }],
        })),
        "/subjects/:.other:color/versions/1?deleted=true" => {
            Some(json!({ "schema": r#"{"type": "enum", "name": "Color", "symbols": ["RED"]}"# }))
        }
        "/schemas/ids/1" => Some(json!({ "schema": r#""int""# })),
        _ => None,
    });

    let in_context = Case::new("avro-confluent", "c STRING", &[("url", &url), ("subject", ":.other:t-value")]);
    assert_eq!(read(&in_context, framed(&[0])), json!({ "c": "RED" }));
    assert_eq!(read(&avro("c STRING", &url), framed(&[0])), json!({ "c": "0" }), "an id of another subject is still found");
}

#[test]
fn a_node_that_lacks_a_new_schema_costs_no_record() {
    let mut calls = 0;
    // An attempt asks with and without the subject.
    let lagging = mock(move |_| {
        calls += 1;
        (calls > 2).then(|| json!({ "schema": r#""int""# }))
    });
    for url in [lagging, format!("{},{}", mock(|_| None), serving("AVRO", &json!("int")))] {
        assert_eq!(read(&avro("n INT", &url), framed(&[14])), json!({ "n": 7 }));
    }
}

#[test]
fn a_sink_refuses_a_subject_with_rules() {
    let with_rule = |is_disabled: bool| {
        let rule = json!({ "name": "pii", "type": "ENCRYPT", "mode": "WRITEREAD", "disabled": is_disabled });
        let url = mock(move |_| Some(json!({ "id": 1, "schema": r#""int""#, "ruleSet": { "domainRules": [rule] } })));
        write(&avro("n INT", &url), &seven())
    };
    assert!(with_rule(false).unwrap_err().message.contains("rule 'pii' (ENCRYPT)"));
    assert_eq!(with_rule(true).unwrap(), framed(&[14]));
}

#[test]
fn a_header_names_the_schema_by_its_guid() {
    let url = mock(|path| {
        let schema = "syntax = 'proto3'; message A { string s = 1; } message B { int32 n = 1; }";
        (path == "/schemas/guids/00010203-0405-0607-0809-0a0b0c0d0e0f")
            .then(|| json!({ "schemaType": "PROTOBUF", "schema": schema }))
    });

    let mut decoder = decoder(&Case::new("protobuf", "n INT", &[("url", &url)]), "");
    let header = Vec::from_iter([1].into_iter().chain(0..16).chain([2, 2]));
    for (header, expected) in [(&header[..], json!([[1, { "n": 7 }]])), (&header[..9], json!("TR-3100"))] {
        decoder.set_schema_header(Some(header));
        assert_eq!(decode(&mut *decoder, &[vec![8, 7]]).1, [expected]);
    }
}

#[test]
fn protobuf_schemas_may_use_what_the_registry_takes_for_granted() {
    let types = "calendar_period color datetime dayofweek decimal expr fraction interval latlng localized_text money month \
                 phone_number postal_address quaternion";
    let imports: String = types.split(' ').map(|name| format!("import 'google/type/{name}.proto';")).collect();
    let schema = format!(
        "syntax = 'proto3'; {imports} message M {{
           int32 small = 1 [(confluent.field_meta) = {{ params: [{{ key: 'connect.type', value: 'int8' }}] }}];
           google.type.Money price = 2; }}"
    );

    let case = Case::new("protobuf", "small INT, price ROW<units BIGINT>", &[("url", &serving("PROTOBUF", &schema))]);
    assert_eq!(read(&case, framed(&[0, 8, 3, 18, 2, 16, 5])), json!({ "small": 3, "price": { "units": 5 } }));
    let edition = Case::new("protobuf", "n INT", &[("schema", "edition = \"2023\"; message M { int32 n = 1; }")]);
    assert!(write(&edition, &seven()).unwrap_err().message.contains("editions are not supported"));
}

#[test]
fn a_schema_of_plain_bytes_has_no_length() {
    let case = avro("b BYTES", &serving("AVRO", &json!("bytes")));
    assert_eq!(read(&case, framed(b"abc")), json!({ "b": "YWJj" }));
    assert_eq!(write(&case, &rows(&case, framed(b"abc"))).unwrap(), framed(b"abc"));
}

#[test]
fn avro_values_never_change_their_meaning() {
    let bare = |column: &str, schema: &Value| Case::new("avro", column, &[("schema", &schema.to_string())]);
    let local = json!({ "type": "long", "logicalType": "local-timestamp-millis" });
    assert_eq!(read(&bare("t TIMESTAMP(3)", &local), vec![0]), json!({ "t": "1970-01-01 00:00:00" }));
    assert_eq!(read(&bare("t TIMESTAMP_LTZ(3)", &local), vec![0]), json!(Code::FieldType.to_string()));
    assert_eq!(write(&bare("t TIMESTAMP_LTZ(3)", &local), &seven()).unwrap_err().code, Code::UnsupportedSchema);

    let decimal = bare("d DECIMAL(4, 1)", &json!({ "type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2 }));
    assert_eq!([120, 125].map(|digits| read(&decimal, vec![2, digits])), [json!({ "d": 1.2 }), json!({ "d": 1.3 })]);

    let fields = json!([{ "name": "n", "type": "double" }, { "name": "f", "type": "float", "default": "NaN" }]);
    let promoted = write(&bare("n INT", &json!({ "type": "record", "name": "R", "fields": fields })), &seven()).unwrap();
    assert_eq!(promoted, [&7_f64.to_le_bytes()[..], &f32::NAN.to_le_bytes()].concat());
    assert_eq!(write(&bare("n INT", &json!(["double", "int"])), &seven()).unwrap(), [2, 14]);

    let error = write(&avro("r ROW<`order-id` INT>", &mock(|_| None)), &seven()).unwrap_err();
    assert!(error.message.contains("'order-id' is not a valid Avro field name"), "{error}");
}

#[test]
fn uuids_and_big_decimals_are_read_and_written() {
    let bare = |column: &str, schema: &Value| Case::new("avro", column, &[("schema", &schema.to_string())]);
    let uuid = json!({ "type": "fixed", "name": "U", "size": 16, "logicalType": "uuid" });
    let big = json!({ "type": "bytes", "logicalType": "big-decimal" });
    for (column, schema, record, value) in [
        ("v STRING", &uuid, Vec::from_iter((0..16).map(|at| at * 17)), json!("00112233-4455-6677-8899-aabbccddeeff")),
        ("v BYTES", &uuid, vec![0; 16], json!("AAAAAAAAAAAAAAAAAAAAAA==")),
        // The digits −1234 and the scale 2.
        ("v DECIMAL(6, 2)", &big, vec![8, 4, 0xFB, 0x2E, 4], json!(-12.34)),
        ("v BYTES", &big, vec![2, 0], json!("AA==")),
    ] {
        let case = bare(column, schema);
        assert_eq!(read(&case, record.clone()), json!({ "v": value }));
        assert_eq!(write(&case, &rows(&case, record.clone())).unwrap(), record);
    }

    let letter = rows(&bare("v STRING", &json!("string")), vec![2, b'a']);
    assert!(write(&bare("v STRING", &uuid), &letter).unwrap_err().message.contains("not a UUID"));
    assert_eq!(write(&bare("v STRING", &json!([uuid, "string"])), &letter).unwrap(), [2, 2, b'a']);
}

#[test]
fn oauth_tokens_are_fetched_kept_and_replaced_when_refused() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());

    // Accepts only the second token that it issues.
    std::thread::spawn(move || {
        let mut issued = 0;
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let mut request = String::new();
            while stream.read_line(&mut request).unwrap() > 2 {}
            let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0").parse().unwrap();
            stream.by_ref().take(length).read_to_string(&mut request).unwrap();

            let has = |parts: &[&str]| parts.iter().all(|part| request.contains(part));
            let (status, body) = if has(&["POST /token", "Basic bWU6d29yZA==", "grant_type=client_credentials&scope=read"]) {
                issued += 1;
                (200, json!({ "access_token": format!("token-{issued}"), "expires_in": 3600 }))
            } else if has(&["Bearer token-2", "target-sr-cluster: lsrc-1", "confluent-identity-pool-id: pool-2"]) {
                (200, json!({ "schema": r#""int""# }))
            } else {
                (401, json!({ "error": "invalid_client" }))
            };
            write!(stream.get_mut(), "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}").unwrap();
        }
    });

    let case = |issuer: &str, secret| {
        let options = [
            ("url", url.as_str()),
            ("bearer-auth.credentials-source", "OAUTHBEARER"),
            ("bearer-auth.issuer.endpoint.url", &format!("{issuer}/token")),
            ("bearer-auth.client.id", "me"),
            ("bearer-auth.client.secret", secret),
            ("bearer-auth.scope", "read"),
            ("bearer-auth.logical.cluster", "lsrc-1"),
            ("bearer-auth.identity.pool.id", "pool-2"),
        ];
        Case::new("avro-confluent", "n INT", &options)
    };

    let outcomes = decode(&mut *decoder(&case(&url, "word"), ""), &[framed(&[14]), vec![0, 0, 0, 0, 2, 16]]).1;
    assert_eq!(outcomes, [json!([[1, { "n": 7 }]]), json!([[1, { "n": 8 }]])]);
    let error = write(&case(&url, "mistyped"), &seven()).unwrap_err();
    assert!(error.code == Code::RegistryRefused && error.message.ends_with("invalid_client"), "{error}");

    let in_clear = planned(&case("http://issuer.invalid", "word"), "", |format, table| (format.decoders)(table).err());
    assert!(in_clear.unwrap().message.contains("https://"));
}

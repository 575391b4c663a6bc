"""Writes cases.jsonl: records as other libraries encode them, and the rows that they must become.

Run in this folder, after: pip install fastavro grpcio-tools googleapis-common-protos
A record is (schema's number or None, bytes, what comes of it): a row, a list of [weight, row], or an error code.
With `writes` the rows must be encoded to the very same bytes.
"""
import base64, datetime as dt, io, json, subprocess, sys, sysconfig, tempfile
from decimal import Decimal

import fastavro

JSON_OBJECT = {"$schema": "http://json-schema.org/draft-07/schema#", "type": "object"}
out = open("cases.jsonl", "w")


def case(name, format, columns, records, schemas=(), writes=False, **options):
    records = [[id, base64.b64encode(data).decode(), [[1, want]] if isinstance(want, dict) else want] for id, data, want in records]
    options = {key.replace("_", "-"): value for key, value in options.items()}
    print(json.dumps(dict(name=name, format=format, columns=columns, options=options, schemas=schemas, records=records, writes=writes)), file=out)


def record(name, /, **fields):
    """A field is a type, or a pair of a type and further attributes."""
    pairs = ((key, *(kind if isinstance(kind, tuple) else (kind, {}))) for key, kind in fields.items())
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind, **more} for key, kind, more in pairs]}


def avro(schema, value):
    data = io.BytesIO()
    fastavro.schemaless_writer(data, schema, value)
    return data.getvalue()


def registered(*schemas):
    return [{"schema": json.dumps(schema)} for schema in schemas]


def logical(kind, name, /, **more):
    return {"type": kind, "logicalType": name, **more}


def array(items):
    return {"type": "array", "items": items}


moment = dt.datetime(1969, 12, 31, 23, 59, 58, 123000, dt.timezone.utc)
kinds = dict(
    b="boolean", i="int", l="long", f="float", d="double", s="string", y="bytes", m=logical("bytes", "decimal", precision=10, scale=2),
    da=logical("int", "date"), ti=logical("int", "time-millis"), t3=logical("long", "timestamp-millis"), t6=logical("long", "timestamp-micros"),
    a=array(["null", record("r", x=["null", "int"], p=["null", {"type": "map", "values": ["null", "string"]}])]))
every = record("record", id="int", **{key: ["null", kind] for key, kind in kinds.items()})
columns = ("id INT NOT NULL, b BOOLEAN, i SMALLINT, l BIGINT, f FLOAT, d DOUBLE, s STRING, y BYTES, m DECIMAL(10, 2), da DATE, ti TIME(3), "
           "t3 TIMESTAMP(3), t6 TIMESTAMP_LTZ(6), a ARRAY<ROW<x INT, p MAP<STRING, STRING>>>")
same = dict(id=1, b=True, i=-300, l=-2**63, f=0.5, d=1e-9, s="日本" * 50, a=[dict(x=1, p={"k": "v", "n": None}), None, dict(p={})])
value = dict(same, y=b"\0\xff", m=Decimal("-1.29"), da=moment.date(), ti=moment.time(), t3=moment, t6=moment.replace(microsecond=1))
row = dict(same, y="AP8=", m=-1.29, da="1969-12-31", ti="23:59:58.123", t3="1969-12-31 23:59:58.123", t6="1969-12-31 23:59:58.000001Z")
both = [(avro(every, value), row), (avro(every, dict(id=2)), dict(id=2))]
case("bare", "avro", columns, [(None, *pair) for pair in both], writes=True)
case("types", "avro-confluent", columns, [(0, *pair) for pair in both], registered(every), writes=True)
case("poison", "avro-confluent", "id INT, i TINYINT", [
    (None, b'{"id": 1}', "TR-3100"), (None, b"\0\0\1\0\0\2", "TR-3251"), (0, both[0][0], "TR-3106"), (0, both[1][0][:-1], "TR-3100"),
    (0, both[1][0] + b"\0", "TR-3100"), (1, b"{}", "TR-3251"), (0, avro(every, dict(value, i=1)), dict(id=1, i=1)),
], registered(every) + [{"schemaType": "JSON", "schema": json.dumps(JSON_OBJECT)}])

color = {"type": "enum", "name": "Color", "symbols": ["RED", "BLUE"]}
v = [record("User", id="int", nick="string"),
     record("User", friend=["null", "User"], id="long", name=["string", "null"], age=["null", "int", "string"]),
     record("User", ID="long", name=color, age=array("int")), record("Other", x="int")]
users = [(0, avro(v[0], dict(id=1, nick="a")), dict(id=1)),
         (1, avro(v[1], dict(id=2**40, name="b", age=3, friend=dict(id=9, name="x"))), dict(id=2**40, name="b", age=3)),
         (1, avro(v[1], dict(id=3, age="old")), "TR-3105"), (2, avro(v[2], dict(ID=4, name="BLUE", age=[])), "TR-3105"),
         (3, b"\2", "TR-3105"), (0, avro(v[0], dict(id=5, nick="")), dict(id=5))]
case("evolution", "avro-confluent", "id BIGINT, name STRING, age INT", users, registered(*v))
reader = record("User", id="long", name=("string", {"aliases": ["nick"]}), tags=(array("string"), {"default": ["new"]}))
case("defaults", "avro-confluent", "id BIGINT, name STRING, tags ARRAY<STRING>",
     [(0, users[0][1], dict(id=1, name="a", tags=["new"])), (2, users[3][1], dict(id=4, name="BLUE", tags=["new"]))], registered(*v), schema=json.dumps(reader))
price = logical("fixed", "decimal", name="Price", size=8, precision=12, scale=3)
theirs = lambda color: record("Item", n=("int", {"default": 7}), c=color, p=[price, "null"])
refers = lambda name: [{"name": name, "subject": "0", "version": 1}]
case("theirs", "avro-confluent", "p DECIMAL(6, 1), c STRING", [(1, avro(theirs(color), dict(c="BLUE", p=Decimal("-2.5"))), dict(p=-2.5, c="BLUE"))],
     registered(color) + [{"schema": json.dumps(theirs("Color")), "references": refers("Color")}], writes=True)
case("primitive", "avro-confluent", "k STRING", [(0, avro("string", "key"), dict(k="key"))], registered({"type": "string"}), writes=True)
endless = record("Endless", nothing=array("null"), a=array("int"))
case("blocks", "avro", "a ARRAY<INT>", [(None, avro("long", 2**60), "TR-3100"), (None, bytes([0, 3, 4, 2, 4, 2, 6, 0]), dict(a=[1, 2, 3]))], schema=json.dumps(endless))

image = record("Value", id="int", text=["null", "string"], ts={"type": "long", "connect.name": "io.debezium.time.MicroTimestamp"},
               m=["null", record("io.debezium.data.VariableScaleDecimal", scale="int", value="bytes")])
envelope = record("Envelope", before=["null", image], after=["null", "Value"], source=record("Source", connector="string"), op="string", ts_ms=["null", "long"])
change = lambda op, before, after: avro(envelope, dict(op=op, before=before, after=after, source=dict(connector="postgresql"), ts_ms=1))
old, old_row = dict(id=1, text="long", ts=1, m=dict(scale=1, value=b"\x0f")), dict(id=1, text="long", ts="1970-01-01 00:00:00.000001", m=1.5)
case("debezium", "debezium-avro-confluent", "id INT NOT NULL, text STRING, ts TIMESTAMP(6), m DECIMAL(5, 2)", [
    (0, change("r", None, old), old_row), (0, change("d", dict(id=1, ts=0), None), "TR-3108"), (0, change("u", None, old), "TR-3108"),
    (0, change("t", None, None), "TR-3108"), (0, change("u", old, dict(old, ts=2**62)), "TR-3106"),
    (0, change("u", old, dict(old, id=2, text="__debezium_unavailable_value")), [[-1, old_row], [1, dict(old_row, id=2)]]),
    (0, change("c", None, old), old_row), (0, change("d", old, None), [[-1, old_row]]),
], registered(envelope))
small = record("Envelope", before=["null", record("Value", id="int")], after=["null", "Value"], op="string")
case("changes", "debezium-avro-confluent", "id INT", [
    (0, avro(small, dict(after=dict(id=1), op="c")), dict(id=1)), (0, avro(small, dict(before=dict(id=1), op="d")), [[-1, dict(id=1)]]),
], registered(small), writes=True)

schema = {**JSON_OBJECT, "properties": {"id": {"type": "number"}, "s": {"oneOf": [{"type": "null"}, {"type": "string"}]}}, "required": ["id"]}
case("json", "json-schema", "id INT NOT NULL, s STRING", [(0, b'{"id":1,"s":"a"}', dict(id=1, s="a")), (0, b'{"id":2}', dict(id=2))],
     [{"schemaType": "JSON", "schema": json.dumps(schema)}], writes=True)

with tempfile.TemporaryDirectory() as folder:
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", "-I.", "-I" + sysconfig.get_path("purelib"), "--python_out=" + folder,
                    "--include_imports", "--descriptor_set_out=order.desc", "money.proto", "order.proto"], check=True)
    sys.path.append(folder)
    from order_pb2 import Order
order = lambda **fields: Order(**fields).SerializeToString(deterministic=True)
money = "ROW<currency STRING, cents BIGINT>"
columns = (f"id BIGINT, note STRING, state STRING, lines ARRAY<ROW<sku STRING, n BIGINT>>, sizes ARRAY<INT>, fees MAP<STRING, {money}>, "
           f"placed TIMESTAMP_LTZ(3), weight DOUBLE, card STRING, voucher INT, huge DECIMAL(20, 0), seal BYTES, share FLOAT, total {money}, due DATE")
same = dict(id=-1, note="", state="PAID", lines=[dict(sku="x" * 200, n=2**32 - 1), dict(sku="", n=0)], sizes=[0, -1, 300],
            fees={"a": dict(currency="EUR", cents=-5)}, voucher=0, huge=2**64 - 1, share=0.25)
zeros = dict(id=0, state="NEW", huge=0, seal="", share=0.0)
both = [(order(**same, placed=moment, weight=dict(value=1.5), seal=b"\0", due=dict(year=2024, month=2, day=29)),
         dict(same, placed="1969-12-31 23:59:58.123Z", weight=1.5, seal="AA==", due="2024-02-29")), (order(), zeros)]
case("proto", "protobuf", columns, [(None, *pair) for pair in both], writes=True, schema_file="tests/data/order.proto", message_class_name="com.example.Outer$Order")
first, second = order(id=1, card="c", sizes=[1], total=dict(cents=1), fees={"a": dict(cents=1)}), order(id=2, voucher=3, state=9, total=dict(currency="X"), fees={"a": {}})
case("merged", "protobuf", columns, [
    (None, first + b"\x28\x02" + b"\xa3\x06\x08\x01\xa4\x06" + second,  # an unpacked size, an unknown group
     dict(zeros, id=2, state="9", voucher=3, sizes=[1, 2], total=dict(currency="X", cents=1), fees={"a": dict(currency="", cents=0)})),
    (None, b"\x0a\x00", "TR-3100"), (None, b"\x22\x03\x0a\x01\xff", "TR-3101"), (None, order(voucher=2**31), "TR-3106"),
], schema_file="tests/data/order.desc", message_class_name="shop.Order")
case("proto2", "protobuf", "a INT, b STRING, c ARRAY<INT>", [(None, b"\x08\x01", dict(a=1, b="x", c=[]))], read_default_values="true",
     schema='syntax = "proto2"; import "confluent/meta.proto"; message M { required int32 a = 1 [(confluent.field_meta) = { doc: "a" }]; '
            'optional string b = 2 [default = "x"]; repeated int32 c = 3; }')
files = [{"schemaType": "PROTOBUF", "schema": open(name).read()} for name in ("money.proto", "order.proto")]
files[1]["references"] = refers("money.proto")
case("framed", "protobuf", columns, [(1, b"\2\2" + data, row) for data, row in both], files, writes=True, message_class_name="Order")
case("nested", "protobuf", "sku STRING, later INT", [(1, b"\4\2\0\x0a\1a", dict(sku="a")), (1, b"\0\x08\1", "TR-3251"), (1, b"\2\x10", "TR-3251")], files)

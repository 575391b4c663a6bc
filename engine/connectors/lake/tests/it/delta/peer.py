"""Reads and writes Delta tables with deltalake and Polars. Each input line is a call: [function, arguments]."""

import base64
import json
import struct
import sys
import traceback
import uuid
from datetime import datetime
from decimal import Decimal
from math import isnan
from pathlib import Path

import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from deltalake import DeltaTable, QueryBuilder, write_deltalake
from samples import SAMPLES

ENDPOINT = {}


def use_s3(endpoint):
    ENDPOINT["url"] = endpoint


def storage(path):
    if not path.startswith("s3:"):
        return None
    keys = {"aws_access_key_id": "tiderace", "aws_secret_access_key": "tiderace-secret"}
    return {"aws_endpoint_url": ENDPOINT["url"], "aws_region": "us-east-1", "aws_allow_http": "true", **keys}


def query(table, sql):
    return pa.table(QueryBuilder().register("t", table).execute(sql).read_all())


def readers(path):
    table = DeltaTable(path, storage_options=storage(path))
    yield "deltalake", query(table, "SELECT * FROM t")
    features = set(table.protocol().reader_features or []) - {"timestampNtz"}
    # These two refuse other features.
    if features <= {"deletionVectors", "variantType"}:
        yield "Polars", pl.read_delta(path, storage_options=storage(path)).to_arrow()
    if not features:
        yield "pyarrow", table.to_pyarrow_dataset().to_table()


def assert_same(reader, actual, expected):
    """Compares as text, so that NaN equals NaN."""
    actual, expected = (
        sorted(str({name: str(value) for name, value in sorted(row.items()) if value is not None}) for row in rows)
        for rows in (actual, expected)
    )
    extra, missing = set(actual) - set(expected), set(expected) - set(actual)
    assert actual == expected, f"{reader}: {len(actual)} rows; extra {extra}, missing {missing}"


def sample_rows(sample):
    return pa.concat_tables(SAMPLES[sample]).to_pylist()


def assert_rows(path, rows):
    for reader, actual in readers(path):
        assert_same(reader, actual.to_pylist(), rows)


def assert_sample(path, sample):
    assert_rows(path, sample_rows(sample))


def assert_parquet(folder, sample):
    assert_same("Tiderace", pq.read_table(folder).to_pylist(), sample_rows(sample))


def literal(value):
    if isinstance(value, datetime):
        zone = ', "UTC"' if value.tzinfo else ""
        return f"arrow_cast({pa.scalar(value).value}, 'Timestamp(µs{zone})')"
    if isinstance(value, Decimal):
        return f"'{value:f}'"
    return value if isinstance(value, bool) else f"'{value}'"


def assert_filters(path, sample):
    """Each reader must find each value, although it skips files by their statistics."""
    table, missed = DeltaTable(path), []
    dataset = table.to_pyarrow_dataset()
    for row in sample_rows(sample):
        for field in SAMPLES[sample][0].schema:
            name, value = field.name, row[field.name]
            if pa.types.is_nested(field.type) or pa.types.is_binary(field.type) or (isinstance(value, float) and isnan(value)):
                continue
            if value is None:
                sql, polars, arrow = f"{name} IS NULL", pl.col(name).is_null(), pc.field(name).is_null()
            else:
                sql = f"{name} = {literal(value)}"
                polars, arrow = pl.col(name) == value, pc.field(name) == pa.scalar(value, field.type)
            found = {
                "deltalake": query(table, f"SELECT k FROM t WHERE {sql}"),
                "Polars": pl.scan_delta(table).filter(polars).select("k").collect().to_arrow(),
                "pyarrow": dataset.to_table(["k"], filter=arrow),
            }
            missed += [(reader, sql) for reader, rows in found.items() if row["k"] not in rows["k"].to_pylist()]
    assert not missed, missed


def marker(path, application):
    return DeltaTable(path).transaction_version(application)


def change_types(path):
    return pa.table(DeltaTable(path).load_cdf().read_all())["_change_type"].to_pylist()


def writer_features(path):
    return sorted(DeltaTable(path).protocol().writer_features)


def tombstones(path, version):
    actions = pq.read_table(f"{path}/_delta_log/{version:020}.checkpoint.parquet")["remove"].to_pylist()
    return sorted(action["path"] for action in actions if action)


def write_parquet(folder, sample):
    for number, part in enumerate(SAMPLES[sample]):
        pq.write_to_dataset(part, f"{folder}/{number}")
    return len(SAMPLES[sample])


def write_sample(path, sample, is_partitioned):
    for number, part in enumerate(SAMPLES[sample]):
        write_deltalake(path, part, mode="append", partition_by=part.column_names[1:] if is_partitioned else None)
        if number == 1:
            DeltaTable(path).create_checkpoint()


def append(path, rows, properties=None):
    options = {"configuration": properties}
    pl.DataFrame(rows).write_delta(path, mode="append", storage_options=storage(path), delta_write_options=options)


def compact_and_delete(path, predicate):
    DeltaTable(path).optimize.compact()
    DeltaTable(path).delete(predicate)


def inline_vector(*positions):
    """An even number of positions below 65536, as a Roaring bitmap in Z85."""
    content = struct.pack(f"<IQIIIHHI{len(positions)}H", 1681511377, 1, 0, 12346, 1, 0, len(positions) - 1, 16, *positions)
    digits = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"
    text = "".join(digits[byte - 33] for byte in base64.a85encode(content).replace(b"z", b"!!!!!"))
    return {"storageType": "i", "pathOrInlineDv": text, "sizeInBytes": len(content), "cardinality": len(positions)}


def write_mapped_v2(path, mode):
    """A table by the protocol's specification, with features that deltalake does not write. Its log is one v2 checkpoint."""

    def logical(name, number, kind):
        metadata = {"delta.columnMapping.id": number, "delta.columnMapping.physicalName": f"col-{number}"}
        return {"name": name, "type": kind, "nullable": True, "metadata": metadata}

    def stored(number, kind):
        if mode == "name":
            return pa.field(f"col-{number}", kind)
        return pa.field(f"other-{number}", kind, metadata={"PARQUET:field_id": str(number)})

    data, sidecar = Path(path, "data.parquet"), Path(path, "_delta_log/_sidecars/files.parquet")
    sidecar.parent.mkdir(parents=True)
    schema = pa.schema([stored(2, pa.struct([stored(3, pa.int64())])), stored(1, pa.int64())])
    pq.write_table(pa.table([[(0,), (10,), (20,), (30,)], [0, 1, 2, 3]], schema), data)

    vector = pa.struct({"storageType": "string", "pathOrInlineDv": "string", "sizeInBytes": "int32", "cardinality": "int64"})
    add = {"path": [data.name], "size": [data.stat().st_size], "modificationTime": [0], "dataChange": [False]}
    add["partitionValues"] = pa.array([[("col-4", "a")]], pa.map_(pa.string(), pa.string()))
    add["deletionVector"] = pa.array([inline_vector(0, 2)], vector)
    pq.write_table(pa.table({"add": pa.table(add).to_struct_array()}), sidecar)

    row = {"type": "struct", "fields": [logical("x", 3, "long")]}
    fields = [logical("k", 1, "long"), logical("a row", 2, row), logical("p", 4, "string")]
    features = ["columnMapping", "deletionVectors", "v2Checkpoint"]
    actions = {
        "checkpointMetadata": {"version": 5},
        "protocol": {"minReaderVersion": 3, "minWriterVersion": 7, "readerFeatures": features, "writerFeatures": features},
        "metaData": {
            "id": str(uuid.uuid4()),
            "format": {"provider": "parquet", "options": {}},
            "schemaString": json.dumps({"type": "struct", "fields": fields}),
            "partitionColumns": ["p"],
            "configuration": {"delta.columnMapping.mode": mode, "delta.columnMapping.maxColumnId": "4"},
        },
        "sidecar": {"path": sidecar.name, "sizeInBytes": sidecar.stat().st_size, "modificationTime": 0},
    }
    lines = (json.dumps({kind: action}) for kind, action in actions.items())
    Path(path, f"_delta_log/{5:020}.checkpoint.{uuid.uuid4()}.json").write_text("\n".join(lines))


if __name__ == "__main__":
    for line in sys.stdin:
        function, arguments = json.loads(line)
        try:
            answer = {"Ok": globals()[function](*arguments)}
        except Exception:  # noqa: BLE001 (the caller's test fails)
            answer = {"Err": traceback.format_exc()}
        print(json.dumps(answer), flush=True)

"""Reads tables with pyiceberg and Polars. Each line of input is a call, and each line of output its result."""

import json
import pkgutil
import sys
import traceback
from uuid import UUID

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import samples
import servers
from pyiceberg.avro.file import AvroFile
from pyiceberg.conversions import from_bytes
from pyiceberg.expressions import EqualTo, IsNull
from pyiceberg.table import StaticTable


def load(name):
    return StaticTable.from_metadata(name, servers.s3_options()) if "/" in name else servers.catalog().load_table(name)


def with_polars(table):
    options = {
        "aws_endpoint_url": servers.s3_options()["s3.endpoint"],
        "aws_access_key_id": servers.KEY,
        "aws_secret_access_key": servers.SECRET,
        "aws_region": "us-east-1",
        "aws_allow_http": "true",
    }
    return pl.scan_iceberg(table, storage_options=options, reader_override="native")


def assert_equal(left, right):
    assert left == right, f"{left} != {right}"


def rows(name, columns=("*",)):
    table = load(name)
    read = [table.scan(selected_fields=columns).to_arrow().to_pylist(), with_polars(table).select(columns).collect().to_dicts()]
    first, second = (sorted("|".join(map(str, row.values())) for row in found) for found in read)
    assert_equal(first, second)
    summary = table.current_snapshot().summary
    assert_equal(int(summary["total-records"]) - int(summary["total-position-deletes"]), len(first))
    return first


def check_samples(name):
    """Each row has a file of its own, so a filter must select exactly the files of its rows."""
    table, expected = load(name), samples.ROWS.to_pylist()
    assert_equal(sorted(table.scan().to_arrow().to_pylist(), key=lambda row: row["id"]), expected)
    frame = with_polars(table)
    assert_equal(frame.sort("id").collect().to_dicts(), pl.from_arrow(samples.ROWS).to_dicts())
    for column in (field.name for field in table.schema().fields if field.field_type.is_primitive):
        values = [row[column] for row in expected]
        for value in values:
            files = table.scan(IsNull(column) if value is None else EqualTo(column, value)).plan_files()
            assert_equal((column, value, len(files)), (column, value, values.count(value)))
        if name.startswith("/"):
            assert_equal(frame.filter(pl.col(column) == values[1]).collect().height, values.count(values[1]))


def check_partitions(name):
    table, columns = load(name), samples.ROWS.flatten()
    schema, files = table.schema(), [task.file for task in table.scan().plan_files()]
    assert_equal(sum(file.record_count for file in files), len(columns))
    for file in files:
        row = from_bytes(schema.find_type("id"), file.lower_bounds[1])
        for at, field in enumerate(table.spec().fields):
            cell = columns[schema.find_column_name(field.source_id)][row]
            value = cell.value if pa.types.is_temporal(cell.type) else cell.as_py()
            expected, found = field.transform.transform(schema.find_type(field.source_id))(value), file.partition[at]
            assert_equal((field.name, found.bytes if isinstance(found, UUID) else found), (field.name, expected))


def avro_records(table, path):
    """By name, since pyiceberg's own classes lack the fields of version 3."""

    def named(record, kind):
        if not kind.is_struct:
            return record
        return {field.name: named(record[at], field.field_type) for at, field in enumerate(kind.fields)}

    with AvroFile(table.io.new_input(path)) as file:
        return [named(record, file.schema.as_struct()) for record in file]


def lineage(name):
    """The row ID and sequence number of each key's newest row, by the specification's rules of inheritance."""
    table, found = load(name), []
    for manifest in avro_records(table, table.current_snapshot().manifest_list):
        next_id = manifest["first_row_id"]
        for entry in avro_records(table, manifest["manifest_path"]):
            file = entry["data_file"]
            if entry["status"] == 2 or file["content"] != 0:
                continue
            if (first := file.get("first_row_id")) is None:
                first, next_id = next_id, next_id + file["record_count"]
            assert first + file["record_count"] <= table.metadata.next_row_id
            with table.io.new_input(file["file_path"]).open() as content:
                for row_id, row in enumerate(pq.read_table(content).to_pylist(), first):
                    sequence = row.get("_last_updated_sequence_number", entry["sequence_number"])
                    found.append((sequence, row["k"], row.get("_row_id", row_id)))
    return {key: (row_id, sequence) for sequence, key, row_id in sorted(found)}


def deleted_and_live_vector_files(name):
    """The Puffin files that the newest snapshot lets another engine remove when it expires, and those that it needs."""
    table = load(name)
    manifests = avro_records(table, table.current_snapshot().manifest_list)
    entries = [entry for manifest in manifests for entry in avro_records(table, manifest["manifest_path"])]
    vectors = [(entry["status"] == 2, entry["data_file"]["file_path"]) for entry in entries if entry["data_file"]["content"] == 1]
    return [sorted({path for is_deleted, path in vectors if is_deleted == wanted}) for wanted in (True, False)]


def most_delete_files(name):
    return max(len(task.delete_files) for task in load(name).scan().plan_files())


def manifest_count(name):
    table = load(name)
    return len(table.current_snapshot().manifests(table.io))


def check_files_and_count_snapshots(name):
    table, needed = load(name), set()
    for snapshot in table.snapshots():
        needed.add(snapshot.manifest_list)
        for manifest in snapshot.manifests(table.io):
            needed |= {manifest.manifest_path, *(it.data_file.file_path for it in manifest.fetch_manifest_entry(table.io))}
    objects = servers.HOME / "s3/objects"
    files = (objects / table.location().removeprefix("s3://")).rglob("*")
    stored = {f"s3://{file.relative_to(objects)}" for file in files if file.suffix in (".avro", ".parquet")}
    assert_equal(stored - needed, needed - stored)
    return len(table.snapshots())


for line in sys.stdin:
    function, arguments = json.loads(line)
    try:
        result = {"Ok": (globals().get(function) or pkgutil.resolve_name(function))(*arguments)}
    except (Exception, pl.exceptions.PanicException):  # noqa: BLE001 (the test reports it)
        result = {"Err": traceback.format_exc(-4)}
    print(json.dumps(result), flush=True)

"""Tables and commits by other writers."""

from pathlib import Path

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import samples
import servers
from pyiceberg.manifest import write_manifest_list
from pyiceberg.transforms import BucketTransform, parse_transform
from pyiceberg.types import LongType, StringType
from servers import catalog

PLAIN = pa.schema([("k", pa.int32()), ("v", pa.string())])


def append(table, keys, value, **options):
    table.append(pa.table({"k": keys, "v": [value] * len(keys)}, table.schema().as_arrow()), **options)


def put(table, name, rows):
    path = f"{table.location()}/{name}.parquet"
    with table.io.new_output(path).create() as file:
        pq.write_table(rows, file)
    return path


def partitioned(text, prefix="db.by_"):
    """An empty table, partitioned by every column that the transform takes."""
    name, transform = prefix + text.split("[")[0], parse_transform(text)
    table = catalog().create_table(name, samples.WITH_UUID.schema)
    with table.update_spec() as spec:
        for column in [*samples.ROWS.column_names, "place.zip"]:
            kind = table.schema().find_type(column)
            if kind.is_primitive and transform.can_transform(kind):
                spec.add_field(column, transform, f"{column}.part")
    return name


def all_types(version):
    name = f"db.version{version}"
    table = catalog().create_table(name, samples.WITH_UUID.schema, properties={"format-version": str(version)})
    table.append(samples.WITH_UUID[:1])
    with table.update_spec() as spec:
        for column in ["price", "d", "tz", "1 odd-name"]:
            spec.add_identity(column)
    table.append(samples.WITH_UUID[1:])
    return name


def upgraded_without_counts():
    """Its list of version 1 doesn't count the files and rows of its manifest, as those of early writers."""
    table = catalog().create_table("db.no_counts", PLAIN, properties={"format-version": "1"})
    append(table, [1], "a")
    snapshot = table.current_snapshot()
    [manifest] = snapshot.manifests(table.io)
    for count in range(7, 13):
        manifest[count] = None
    with write_manifest_list(1, table.io.new_output(snapshot.manifest_list), snapshot.snapshot_id, None, None, "null") as out:
        out.add_manifests([manifest])
    table.transaction().upgrade_table_version(2).commit_transaction()
    return "db.no_counts"


def evolved():
    """Starts in format version 1. The name `v` ends up on another column."""
    table = catalog().create_table("db.evolved", PLAIN, properties={"format-version": "1"})
    table.add_files([put(table, "imported", pa.table({"k": [3, 4], "v": ["imported"] * 2}, PLAIN))])
    table.update_spec().add_field("v", parse_transform("identity"), "old part").commit()
    append(table, [1, 2], "a")
    table.transaction().upgrade_table_version(2).commit_transaction()
    table.manage_snapshots().create_tag(table.metadata.current_snapshot_id, "old columns").commit()
    table.update_spec().remove_field("old part").commit()
    mapping = {"schema.name-mapping.default": table.properties["schema.name-mapping.default"]}
    table.update_schema().rename_column("v", "renamed").update_column("k", LongType()).commit()
    table.update_schema().add_column("v", StringType()).commit()
    table.transaction().set_properties(mapping).commit_transaction()
    pl.DataFrame({"k": [5], "renamed": ["polars"], "v": ["new"]}).write_iceberg(table, "append")
    table.update_spec().add_field("k", BucketTransform(4)).commit()
    return "db.evolved"


def history(name):
    table = catalog().create_table(name, PLAIN)
    append(table, [1], "a")
    tag(name, "first")
    append_to_branch(name)
    for key in [2, 3]:
        append(table.refresh(), [key], "a")
    return [(entry.snapshot_id, entry.timestamp_ms) for entry in table.history()]


def tag(name, label):
    table = catalog().load_table(name)
    table.manage_snapshots().create_tag(table.metadata.current_snapshot_id, label).commit()


def append_to_branch(name):
    table = catalog().load_table(name)
    table.manage_snapshots().create_branch(table.metadata.current_snapshot_id, "side").commit()
    append(table, [9], "foreign", branch="side")


def delete(name, condition):
    catalog().load_table(name).delete(condition)


def roll_back(name, snapshot):
    catalog().load_table(name).manage_snapshots().rollback_to_snapshot(snapshot).commit()


def two_partitions(name):
    table = catalog().create_table(name, PLAIN)
    # With an escaped name, a reader that goes by names would put all files in one partition.
    table.update_spec().add_field("v", parse_transform("identity"), "v-part").commit()
    for keys, value in [([1, 2, 3], "a"), ([4, 5, 6], "a"), ([7, 8, 9], "b")]:
        append(table, keys, value)


def change_with_java():
    """Writes the Parquet files that Deletes.java commits."""
    table = catalog().load_table("db.deletes")
    paths = [task.file.file_path for key in [2, 4] for task in table.scan(f"k = {key}").plan_files()]
    put(table, "positions", pa.table({"file_path": paths, "pos": [1, 0]}).sort_by("file_path"))
    key = table.schema().select("k").as_arrow()
    put(table, "in-partition", pa.table({"k": [6, 7]}, key))
    put(table, "global", pa.table({"k": [8, 10]}, key))
    options = {**servers.s3_options(), "uri": servers.catalog_url()}
    servers.script("iceberg-rest", "java", Path(__file__).with_name("Deletes.java"), *map("=".join, options.items()))

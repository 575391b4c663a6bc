"""Reads and writes the test's tables with other projects' libraries. Answers each line of input with a line of JSON."""

import json
import os
import sys

import polars as pl
import pyarrow as pa
from deltalake import DeltaTable, QueryBuilder, write_deltalake
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import CommitFailedException

os.environ["POLARS_ICEBERG_PLANNER"] = "pyiceberg"
ENDPOINT, URI = sys.argv[1:]
STORAGE = {
    "aws_endpoint_url": ENDPOINT,
    "aws_access_key_id": "tiderace",
    "aws_secret_access_key": "tiderace-secret",
    "aws_region": "us-east-1",
    "aws_allow_http": "true",
}
PROPERTIES = {
    "s3.endpoint": ENDPOINT,
    "s3.access-key-id": "tiderace",
    "s3.secret-access-key": "tiderace-secret",
    "s3.region": "us-east-1",
}
SCHEMA = pa.schema([pa.field("id", pa.int64(), nullable=False), ("n", pa.int64()), ("p", pa.int64())])
CATALOG = RestCatalog("test", uri=URI, **PROPERTIES)


def delta(name):
    return DeltaTable(f"s3://tiderace/{name}", storage_options=STORAGE)


def iceberg(name):
    return CATALOG.load_table(("db", name))


def sorted_rows(table):
    return sorted([row["id"], row["n"], row["p"]] for row in table.to_pylist())


def read(name):
    if name.startswith("delta"):
        return sorted_rows(pa.table(QueryBuilder().register("t", delta(name)).execute("SELECT * FROM t").read_all()))
    return sorted_rows(iceberg(name).scan().to_arrow())


def polars(name):
    if name.startswith("delta"):
        scan = pl.scan_delta(f"s3://tiderace/{name}", storage_options=STORAGE)
    else:
        scan = pl.scan_iceberg(iceberg(name), storage_options=STORAGE)
    return sorted_rows(scan.collect().to_arrow())


def append(name, key):
    rows = pa.Table.from_pylist([{"id": int(key), "n": 0, "p": 0}], SCHEMA)
    if name.startswith("delta"):
        write_deltalake(delta(name), rows, mode="append")
        return []
    while True:
        try:
            iceberg(name).append(rows)
        except CommitFailedException:
            continue
        return []


for line in sys.stdin:
    verb, *arguments = line.split()
    print(json.dumps({"read": read, "polars": polars, "append": append}[verb](*arguments)), flush=True)

"""Rows with every type: ordinary values, values just below zero, extremes, empty values and NULLs."""

from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import cache

import pyarrow as pa
import pyarrow.parquet as pq
import servers

TIMES = ["2024-02-29T23:30:00.123456", "1969-12-31T23:59:59.999999", "2200-12-31T12:00:00", "1970-01-01T00:00:00"]
LOCAL = [datetime.fromisoformat(text) for text in TIMES]
PLACE = pa.struct([("city", pa.string()), ("zip", pa.int32())])
COLUMNS = {
    "flag": (pa.bool_(), [True, False, True, False]),
    "big": (pa.int64(), [34, -1, 2**63 - 1, 0]),
    "single": (pa.float32(), [1.5, -0.25, 2.0**100, 0]),
    # pyiceberg reads partition values with single precision.
    "wide": (pa.float64(), [2.5, -0.125, float("inf"), 0]),
    "price": (pa.decimal128(9, 2), map(Decimal, ["1.28", "-1.29", "9999999.99", "0.00"])),
    "huge": (pa.decimal128(38, 10), map(Decimal, ["14.2", "-0.0000000001", "9" * 18, "0"])),
    "d": (pa.date32(), [date(2024, 2, 29), date(1969, 12, 31), date(9999, 12, 31), date(1970, 1, 1)]),
    "t": (pa.time64("us"), [time(12, 30), time(0, 0, 0, 1), time(23, 59, 59, 999999), time(0)]),
    "ts": (pa.timestamp("us"), LOCAL),
    "tz": (pa.timestamp("us", "UTC"), [value.replace(tzinfo=UTC) for value in LOCAL]),
    "s": (pa.string(), ["a/b #%20+?=", "null", "é日🙂" * 100, ""]),
    "bin": (pa.binary(), [b"abcde", b"\x00", b"\xfe" * 100, b""]),
    "1 odd-name": (pa.string(), ["x", "y", "..", "x"]),
    "uid": (pa.binary(16), [bytes([n] * 16) for n in (1, 0x80, 0xFE, 0)]),
    "code": (pa.binary(2), [b"ab", b"\x80\x00", b"zz", b"\x00\x00"]),
    "items": (pa.list_(pa.int32()), [[1, 2], [None], [3], []]),
    "pairs": (pa.map_(pa.string(), pa.int64()), [[("a", 1)], [("b", None)], [("c", 1), ("d", 2)], []]),
    "place": (PLACE, [{"city": "Oslo", "zip": 1}, {"city": None, "zip": -1}, {"city": "Rome"}, {"zip": 0}]),
}
ARRAYS = {name: pa.array([*values, None], kind) for name, (kind, values) in COLUMNS.items()}
ROWS = pa.table({"id": pa.array(range(5), pa.int32()), **ARRAYS})
WITH_UUID = ROWS.set_column(ROWS.column_names.index("uid"), "uid", ROWS["uid"].cast(pa.uuid()))


@cache
def file():
    path = str(servers.HOME / "samples.parquet")
    pq.write_table(ROWS, path)
    return path

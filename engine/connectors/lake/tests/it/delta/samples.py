"""Rows with awkward values. A sample is a list of tables, one for each commit."""

from datetime import UTC, date, datetime
from decimal import Decimal
from math import inf, nan

import pyarrow as pa

CLOCKS = [
    datetime.fromisoformat(text)
    for text in ("2024-02-29 12:00:00.123456", "1969-12-31 23:59:59.999001", "0001-01-01", "9999-12-31 23:59:59.999999")
]
COLUMNS = {
    "flag": (pa.bool_(), [True, False, False, True]),
    "tiny": (pa.int8(), [1, -1, -128, 127]),
    "small": (pa.int16(), [1, -1, -(2**15), 2**15 - 1]),
    "num": (pa.int32(), [1, -1, -(2**31), 2**31 - 1]),
    "big": (pa.int64(), [2**53 + 1, -1, -(2**63), 2**63 - 1]),
    "single": (pa.float32(), [0.1, -0.0, 2.5, nan]),
    "dbl": (pa.float64(), [0.1 + 0.2, -1e-9, 1e20, inf]),
    "price": (pa.decimal128(9, 2), [Decimal(text) for text in ("1.10", "-0.07", "-9999999.99", "9999999.99")]),
    "wide": (pa.decimal128(38, 10), [Decimal(text) for text in ("1234567890123456789012345678.0123456789", "-1e-10", "0", "5")]),
    "txt": (pa.string(), ["x" * 100 + "🌊", 'a"\\\n', "ä", "🌊"]),
    "bin": (pa.binary(), [b"\0\xff", b"", b"a", b"b"]),
    "dt": (pa.date32(), [date(2024, 2, 29), date(1969, 12, 31), date.min, date.max]),
    "clock": (pa.timestamp("us"), CLOCKS),
    "instant": (pa.timestamp("us", "UTC"), [clock.replace(tzinfo=UTC) for clock in CLOCKS]),
    "list": (pa.list_(pa.int32()), [[1, None], [], [2], [3]]),
    "dict": (pa.map_(pa.string(), pa.int32()), [[("a", 1), ("b", None)], [], [("c", 2)], [("", 3)]]),
    "rec": (pa.struct([("a", pa.int32()), ("b", pa.list_(pa.string()))]), [{"a": 1, "b": ["x"]}, {}, {"a": 2}, {"b": []}]),
}
TEXTS = [None, " ", "a b", "a%20b", "100%", "a/b", "..", "a=b", "a+b", "a:b", "#?&*[]{}'\"\\", "\n\t", "Ü🌊", "null"]


def parts(table, *ends):
    table = table.add_column(0, "k", pa.array(range(len(table))))
    return [table[start:end] for start, end in zip((0, *ends), (*ends, None), strict=True)]


TYPES = pa.table({name: pa.array([*values, None], kind) for name, (kind, values) in COLUMNS.items()})
SAMPLES = {
    "types": parts(TYPES, 1, 2, 4),
    "partitions": parts(TYPES.select(["txt", "flag", "num", "dbl", "price", "dt", "clock", "instant"]), 2, 4),
    "short_texts": parts(pa.table({"v": TEXTS}), 5, 10),
    "texts": parts(pa.table({"v": ["__HIVE_DEFAULT_PARTITION__", *TEXTS, "é" * 500, "é" * 500 + "x"]}), 5, 10),
}

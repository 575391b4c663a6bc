"""Prints a line with the sorted `k|v` rows of each table folder, as Polars reads them."""

import sys
from pathlib import Path

import polars as pl

for root in map(Path, sys.argv[1:]):
    if (root / "_delta_log").exists():
        table = pl.scan_delta(str(root))
    else:
        newest = max(root.glob("metadata/v*.metadata.json"), key=lambda path: int(path.name[1:].split(".")[0]))
        table = pl.scan_iceberg(str(newest))
    print(*sorted(f"{k}|{v}" for k, v in table.select("k", "v").collect().rows()))

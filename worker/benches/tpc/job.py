"""Runs a query in Tiderace, and compares its final rows with DuckDB's."""

import argparse
import json
import math
import re
import resource
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

from database import Row, Table

TIMEOUT_SECONDS = 600
# DuckDB divides and averages decimals as floats, and Tiderace to at least six digits. Other numbers must be equal.
TOLERANCE = 2e-6


class Failure(Exception):
    """A job has failed, or its rows are wrong."""


@dataclass(frozen=True)
class Run:
    output: str
    cpu_seconds: float
    peak_bytes: int


def parser(description: str | None, queries: int, scale: float, cores: int) -> argparse.ArgumentParser:
    def query(name: str) -> int:
        number = int(name.removeprefix("q"))
        if not 1 <= number <= queries:
            raise ValueError(name)
        return number

    result = argparse.ArgumentParser(description=description)
    add = result.add_argument
    add("tiderace", help="the program")
    add("queries", nargs="*", type=query, default=range(1, queries + 1), help="such as q3 q9 (default: all)")
    add("--scale", type=float, default=scale, help="scale factor (default: %(default)s)")
    add("--cores", type=int, default=cores, help="Tiderace's cores (default: %(default)s)")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="a SET statement for Tiderace; may be repeated")
    add("--incomplete", action="store_true", help="don't declare the changelogs complete")
    add("--keep", type=Path, metavar="FOLDER", help="leave the data there, and each job as qN.sql")
    return result


@contextmanager
def workspace(options: argparse.Namespace) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="tpc-") as temporary:
        folder = Path(options.keep or temporary).resolve()
        folder.mkdir(parents=True, exist_ok=True)
        yield folder


def script(options: argparse.Namespace, tables: list[Table], data: Path, query: str) -> str:
    settings = [f"SET '{key}' = '{value}'" for key, _, value in (setting.partition("=") for setting in options.set)]
    complete = "" if options.incomplete else ", 'scan.changelog.complete' = 'true'"
    return ";\n".join([*settings, *(table.statement(query, data, complete) for table in tables), query, ""])


def run(options: argparse.Namespace, sql: str) -> Run:
    command = [options.tiderace, "run", "-", "--cores", str(options.cores), "--log", "json"]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    try:
        done = subprocess.run(command, input=sql, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    except subprocess.TimeoutExpired as error:
        raise Failure(f"no result after {TIMEOUT_SECONDS} s") from error
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode != 0:
        raise Failure(f"exit code {done.returncode}: {done.stderr.strip()[-600:]}")
    peaks = re.findall(r'"memory_peak_bytes":(\d+)', done.stderr)
    cpu_seconds = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return Run(done.stdout, cpu_seconds, max(map(int, peaks), default=0))


def state_bytes(options: argparse.Namespace, tables: list[Table], data: Path, query: str) -> int:
    """The sum of the most that each node has held."""
    analysis = f"SET 'explain.duration' = '{TIMEOUT_SECONDS} s'; EXPLAIN (ANALYZE, FORMAT JSON) {query}"
    plan = json.loads(run(options, script(options, tables, data, analysis)).output)
    return sum(node["measured"]["peak_state_bytes"] for node in plan["nodes"] if "measured" in node)


def check(output: str, expected: list[Row]) -> None:
    """Compares the table that a job has printed with the expected rows, in any order."""
    actual = [[cell.strip() for cell in line.split("|")] for line in output.strip("\n").split("\n")[2:-1]]
    if len(actual) != len(expected):
        raise Failure(f"expected {len(expected)} rows, got {len(actual)}")
    if not expected:
        return
    if len(actual[0]) != len(expected[0]):
        raise Failure(f"expected {len(expected[0])} columns, got {len(actual[0])}")
    kinds = [next((type(value) for value in column if value is not None), str) for column in zip(*expected, strict=True)]

    def split(cells: list[str]) -> tuple[Row, list[float]]:
        """The values that must be equal, and those that must be close."""
        exact: list[str | Decimal] = []
        floats = []
        for kind, cell in zip(kinds, cells, strict=True):
            if cell == "NULL" or kind not in (int, Decimal, float):
                exact.append(cell)
            elif kind is float:
                exact.append("float")
                floats.append(float(cell))
            else:
                exact.append(Decimal(cell))
        return tuple(exact), floats

    unmatched: dict[Row, list[list[float]]] = {}
    for exact, floats in map(split, actual):
        unmatched.setdefault(exact, []).append(floats)
    for row in expected:
        cells = ["NULL" if value is None else str(value).strip() for value in row]
        exact, floats = split(cells)
        for candidate in unmatched.get(exact, []):
            if all(math.isclose(a, b, rel_tol=TOLERANCE, abs_tol=TOLERANCE) for a, b in zip(floats, candidate, strict=True)):
                unmatched[exact].remove(candidate)
                break
        else:
            nearest = max((sum(map(str.__eq__, cells, other)), other) for other in actual)[1]
            raise Failure(f"expected the row {cells}; the nearest is {nearest}")

"""The 22 TPC-H queries over tables that load and then change, beside Flink. DuckDB checks Tiderace's rows in every run."""

import argparse
import os
import random
import re
import statistics
import sys
import time
from contextlib import closing
from functools import cache
from pathlib import Path

import job
from database import Database
from flink import Flink, job_of

KEYS = {
    "region": ["r_regionkey"],
    "nation": ["n_nationkey"],
    "supplier": ["s_suppkey"],
    "customer": ["c_custkey"],
    "part": ["p_partkey"],
    "partsupp": ["ps_partkey", "ps_suppkey"],
    "orders": ["o_orderkey"],
    "lineitem": ["l_orderkey", "l_linenumber"],
}
# These queries don't read lineitem. They get a larger database, so that they have about as many changes as the others.
SMALL_QUERIES, SMALL_QUERY_FACTOR = (2, 11, 13, 16, 22), 5
WARM_UP_QUERY = 3
COLUMNS = ["query", "changes", "Tiderace", "Flink", "ratio", "state, MB", "columns read, MB", "state / columns", "peak memory, MB"]


def arguments() -> argparse.Namespace:
    parser = job.parser(__doc__, queries=22, scale=0.03, cores=1)
    add = parser.add_argument
    add("--runs", type=int, default=3, help="runs of which the median is taken (default: %(default)s)")
    add("--shuffle", type=int, metavar="SEED", help="shuffle the tables of each FROM")
    add("--no-flink", action="store_true", help="leave Flink out")
    add("--check", action="store_true", help="only check the rows")
    add("--flink-cpu", type=float, default=12, metavar="SECONDS", help="cancel a longer run of Flink (default: %(default)s)")
    add("--minutes", type=float, default=12, help="skip repeats of Flink's runs that don't fit this time (default: %(default)s)")
    options = parser.parse_intermixed_args()
    if options.runs < 1 or options.scale < 0.001:
        parser.error("--runs must be at least 1, and --scale at least 0.001")
    return options


@cache
def generate(folder: Path, scale: float, is_small: bool) -> tuple[Database, Path]:
    """A database, and the folder of its changelogs."""
    scale *= SMALL_QUERY_FACTOR if is_small else 1
    database, data = Database("tpch"), folder / f"scale-{scale:g}"
    database.rows(f"CALL dbgen(sf = {scale})")
    # At tiny scales the generator repeats keys.
    database.rows("DELETE FROM partsupp WHERE rowid NOT IN (SELECT min(rowid) FROM partsupp GROUP BY ps_partkey, ps_suppkey)")
    (data / "empty").mkdir(parents=True, exist_ok=True)
    for name, key in KEYS.items():
        if name != "lineitem" or not is_small:
            database.change(name, key, percent=10 if name in ("orders", "lineitem") else 2, together=key[0])
    for table in database.tables:
        database.write(table, list(table.types), data)
        (data / "empty" / f"{table.name}.json").touch()
    return database, data


def view(database: Database, number: int, seed: int | None) -> str:
    """The query as a view, whose rows have no order unless it has a LIMIT."""
    text = database.query(number)
    if "LIMIT" not in text:
        text = text.split("ORDER BY")[0].strip()
    if seed is None:
        return text
    chance = random.Random(f"{seed} {number}")

    def shuffle(match: re.Match[str]) -> str:
        tables = re.split(r",\s*", match[1])
        return "FROM " + ", ".join(chance.sample(tables, len(tables)))

    return re.sub(r"FROM\s+(\w+( \w+)?(,\s*\w+( \w+)?)+)", shuffle, text)


class Benchmark:
    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        self.options, self.folder = options, folder
        database, data = generate(folder, options.scale, False)
        self.flink = Flink(job_of(database, data, view(database, WARM_UP_QUERY, None)), options.flink_cpu)
        self.ratios: list[float] = []

    def close(self) -> None:
        self.flink.close()

    def runs(self, sql: str) -> list[job.Run]:
        """Runs a job on as many CPUs as it has cores, as Flink does."""
        allowed = sorted(os.sched_getaffinity(0))
        os.sched_setaffinity(0, allowed[: self.options.cores])
        try:
            return [job.run(self.options, sql) for _ in range(self.options.runs)]
        finally:
            os.sched_setaffinity(0, allowed)

    def measure(self, number: int, deadline: float) -> list[str]:
        """The cells of a query's line."""
        options = self.options
        database, data = generate(self.folder, options.scale, number in SMALL_QUERIES)
        query = view(database, number, options.shuffle)
        tables, expected = database.tables_of(query), database.rows(query)
        sql = job.script(options, tables, data, query)
        (self.folder / f"q{number}.sql").write_text(sql)
        runs = [job.run(options, sql)] if options.check else self.runs(sql)
        for run in runs:
            job.check(run.output, expected)
        if options.check:
            return [f"ok, {len(expected)} rows"]
        # Flink's time has no start and no planning either.
        start = min(run.cpu_seconds for run in self.runs(job.script(options, tables, data / "empty", query)))
        whole = statistics.median(run.cpu_seconds for run in runs)
        print(f"  Tiderace: {whole:.3f} CPU seconds, and {start:.3f} without input", file=sys.stderr)
        seconds = whole - start if whole > start else whole
        changes = sum(table.changes for table in tables)
        state, read = job.state_bytes(options, tables, data, query), database.bytes_read_by(query)
        rate = ratio = settings = "–"
        if not options.no_flink and (flink := self.flink.measure(job_of(database, data, query), options.runs, deadline)):
            self.ratios.append(flink.cpu_seconds / seconds)
            rate = f"{'' if flink.runs else '< '}{changes / flink.cpu_seconds / 1e3:.0f}"
            ratio = f"{'' if flink.runs else '> '}{self.ratios[-1]:.1f}"
            settings = f"{', '.join(sorted(flink.features)) or 'none'}; {flink.runs}"
        peak = max(run.peak_bytes for run in runs)
        sizes = [f"{state / 1e6:.2f}", f"{read / 1e6:.2f}", f"{state / read:.2f}", f"{peak / 1e6:.0f}"]
        return [str(changes), f"{changes / seconds / 1e3:.0f}", rate, ratio, *sizes, settings]


def main() -> int:
    options, began, failures = arguments(), time.monotonic(), 0
    if not options.check:
        print(f"TPC-H at scale {options.scale:g}, in thousand changes per CPU second\n")
        print(f"| {' | '.join(COLUMNS)} | Flink's best settings; runs |\n|{'---|' * (len(COLUMNS) + 1)}")
    with job.workspace(options) as folder, closing(Benchmark(options, folder)) as benchmark:
        for count, number in enumerate(options.queries, 1):
            try:
                cells = benchmark.measure(number, began + 60 * options.minutes * count / len(options.queries))
            except job.Failure as failure:
                cells = [f"FAILED: {failure}"]
                failures += 1
            print(f"| q{number} | {' | '.join(cells)} |")
        if ratios := benchmark.ratios:
            print(f"\nRatio over {len(ratios)} queries: geometric mean {statistics.geometric_mean(ratios):.1f}, least {min(ratios):.1f}")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())

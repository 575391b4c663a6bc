"""Finds Flink's best settings for a query and measures it, in one JVM that stays warm."""

import json
import os
import re
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from database import Database

PROGRAM = Path(__file__).resolve().parents[3] / "engine/benches/flink/jobs"
# Meter.java also turns object reuse on.
ALWAYS = {"state.backend.type": "hashmap", "taskmanager.memory.network.min": "256m", "taskmanager.memory.network.max": "256m"}
FEATURES = {
    "mini-batch": {
        "table.exec.mini-batch.enabled": "true",
        "table.exec.mini-batch.allow-latency": "1 s",
        "table.exec.mini-batch.size": "20000",
    },
    "reordering": {"table.optimizer.join-reorder-enabled": "true"},
    "multi-join": {"table.optimizer.multi-join.enabled": "true"},
}
WARM_UP_RUNS = 4


@dataclass(frozen=True)
class Result:
    cpu_seconds: float
    features: frozenset[str]
    # 0 if it was cancelled under all settings, so that `cpu_seconds` is a lower bound.
    runs: int


def job_of(database: Database, data: Path, query: str) -> dict[str, Any]:
    tables = []
    for table in database.tables_of(query):
        keys = [column for column in table.declared_for(query) if column.endswith("key")]
        distinct = {key: database.number(f"SELECT count(DISTINCT {key}) FROM {table.name}") for key in keys}
        tables.append({"name": table.name, "statement": table.statement(query, data), "rows": table.rows, "distinct": distinct})
    # Flink reserves VALUE, and doesn't group by an alias.
    text = re.sub(r"(GROUP BY\s+)supplier_no", r"\1l_suppkey", re.sub(r"\bvalue\b", "`value`", query))
    return {"tables": tables, "query": text}


class Flink:
    def __init__(self, warm_up: dict[str, Any], cpu_seconds_max: float) -> None:
        self.warm_up, self.cpu_seconds_max = warm_up, cpu_seconds_max
        self.process: subprocess.Popen[str] | None = None

    def close(self) -> None:
        if self.process:
            self.process.communicate()
        self.process = None

    def start(self) -> subprocess.Popen[str]:
        cpu, *others = sorted(os.sched_getaffinity(0))
        environment = os.environ | {"CPU": str(cpu)}
        process = self.process = subprocess.Popen([PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment)
        assert process.stdout
        pid = process.stdout.readline().strip()
        if not pid.isdigit():
            sys.exit("cannot start Flink; --no-flink leaves it out")
        # Each job has newly generated code, which is compiled sooner on a CPU of the compilers' own.
        for thread in Path(f"/proc/{pid}/task").iterdir():
            if others and "CompilerThre" in (thread / "comm").read_text():
                os.sched_setaffinity(int(thread.name), others)
        for run in range(WARM_UP_RUNS):
            if not self.run(self.warm_up, frozenset(["mini-batch"] if run % 2 else []), self.cpu_seconds_max):
                sys.exit("cannot warm Flink up")
        return process

    def run(self, job: dict[str, Any], features: frozenset[str], cpu_seconds_max: float) -> Result | None:
        process = self.process or self.start()
        assert process.stdin and process.stdout
        settings = ALWAYS | {key: value for feature in features for key, value in FEATURES[feature].items()}
        began = time.monotonic()
        print(json.dumps(job | {"settings": settings, "cpu_seconds_max": cpu_seconds_max}), file=process.stdin, flush=True)
        answer = process.stdout.readline().strip() or "exited"
        print(f"  Flink with {sorted(features)}, after {time.monotonic() - began:.1f} s: {answer[:200]}", file=sys.stderr)
        outcome, *values = answer.split()
        if outcome == "finished" and int(values[1]) < sum(table["rows"] for table in job["tables"]):
            sys.exit("Flink has not read all of its input")
        if outcome in ("finished", "cancelled"):
            # The kernel counts in hundredths of a second.
            return Result(max(float(values[0]), 0.01), features, int(outcome == "finished"))
        if outcome != "failed":
            self.close()
        return None

    def measure(self, job: dict[str, Any], runs: int, deadline: float) -> Result | None:
        """Switches each feature in turn, and keeps what is faster. Repeats the best run unless the deadline has passed."""
        has_join_order = len(job["tables"]) > 2
        first = frozenset(["mini-batch", "reordering"] if has_join_order else ["mini-batch"])
        best = self.run(job, first, self.cpu_seconds_max)
        for feature in ["reordering", "mini-batch", "multi-join"] if has_join_order else ["mini-batch"]:
            features, limit = (best.features, best.cpu_seconds) if best else (first, self.cpu_seconds_max)
            other = self.run(job, features ^ {feature}, limit)
            if other and (not best or other.cpu_seconds < best.cpu_seconds):
                best = other
        if not best or not best.runs:
            return best
        seconds = [best.cpu_seconds]
        while len(seconds) < runs and time.monotonic() < deadline and (again := self.run(job, best.features, self.cpu_seconds_max)):
            seconds.append(again.cpu_seconds)
        return Result(statistics.median_low(seconds), best.features, len(seconds))

#!/usr/bin/env python3
"""Measures how many durable rows a second a webhook table takes.

The job is then killed and started again, and must have every acknowledged row once.
"""

import argparse
import base64
import json
import os
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

GOAL_ROWS_PER_SECOND = 300_000
PATIENCE_SECONDS = 120
PASSWORD = secrets.token_hex(16)
LOGIN = "Basic " + base64.b64encode(f"tiderace:{PASSWORD}".encode()).decode()
SQL = """
CREATE TABLE orders (id BIGINT, shop STRING, cents BIGINT, ts TIMESTAMP(3))
WITH ('connector' = 'webhook', 'format' = 'json');
CREATE MATERIALIZED VIEW totals AS
SELECT shop, count(*) AS n, sum(cents) AS cents, max(ts) AS latest FROM orders GROUP BY shop;
"""


@contextmanager
def running(program: Path, folder: Path, cores: int) -> Iterator[dict[str, str]]:
    """Yields the addresses of the job, and then kills it."""
    command = [str(program), "run", "job.sql", "--listen", "--checkpoint-dir=c", "--log=json", f"--cores={cores}"]
    log = folder / "log"
    with log.open("w") as output:
        environment = os.environ | {"TIDERACE_PASSWORD": PASSWORD}
        job = subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.DEVNULL, stderr=output)
    try:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not (lines := [line for line in log.read_text().split("\n")[:-1] if '"listening"' in line]):
            if job.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"the job did not start:\n{log.read_text()}")
            time.sleep(0.05)
        yield json.loads(lines[0])
    finally:
        job.kill()
        job.wait()


def send(url: str, body: bytes, requests: int) -> list[float]:
    """Returns the seconds until each request was acknowledged, including retries."""
    latencies = []
    with closing(HTTPConnection(url.removeprefix("http://"), timeout=PATIENCE_SECONDS)) as connection:
        for _ in range(requests):
            headers = {"Authorization": LOGIN, "Idempotency-Key": secrets.token_hex(16)}
            start = time.monotonic()
            while True:
                connection.request("POST", "/v1/tables/orders", body, headers)
                response = connection.getresponse()
                answer = response.read()
                if response.status == 200:
                    break
                if response.status not in (429, 503) or time.monotonic() > start + PATIENCE_SECONDS:
                    sys.exit(f"status {response.status}: {answer.decode()}")
                time.sleep(0.01)
            latencies.append(time.monotonic() - start)
    return latencies


def count_rows(job: dict[str, str]) -> int:
    """Sends a marker, and counts the other rows once the view has it."""
    send(job["http"], b'{"shop": "marker"}', 1)
    query = "SELECT sum(n) FILTER (WHERE shop <> 'marker') FROM totals HAVING bool_or(shop = 'marker')"
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        if count := subprocess.check_output(["psql", "-XAt", job["sql"], "-c", query]).strip():
            return int(count)
        time.sleep(0.1)
    sys.exit("the job did not catch up")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="a release build of tiderace")
    parser.add_argument("--folder", default="/var/tmp", help="a folder on the disk to measure, not on tmpfs")
    parser.add_argument("--requests", type=int, default=3000, help="per client")
    parser.add_argument("--rows", type=int, default=1000, help="per request")
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--cores", type=int, default=1)
    args = parser.parse_args()
    orders = ({"id": n, "shop": f"shop-{n % 100}", "cents": n * 7, "ts": "2026-01-01 12:00:00"} for n in range(args.rows))
    body = "\n".join(map(json.dumps, orders)).encode()

    with tempfile.TemporaryDirectory(dir=args.folder) as name:
        program, folder = args.program.resolve(), Path(name)
        (folder / "job.sql").write_text(SQL)
        with running(program, folder, args.cores) as job, ThreadPoolExecutor(args.clients) as pool:
            send(job["http"], b"", 1)
            start = time.monotonic()
            clients = [pool.submit(send, job["http"], body, args.requests) for _ in range(args.clients)]
            latencies = sorted(latency for client in clients for latency in client.result())
            seconds = time.monotonic() - start
        with running(program, folder, args.cores) as job:
            found = count_rows(job)

    rows = len(latencies) * args.rows
    if found != rows:
        sys.exit(f"{rows:,} rows were acknowledged, but the job has {found:,}")
    p50, p99 = (latencies[int(len(latencies) * share)] * 1000 for share in (0.5, 0.99))
    print(f"ingest: {rows / seconds:,.0f} durable rows/s (goal {GOAL_ROWS_PER_SECOND:,}); p50 {p50:.1f} ms, p99 {p99:.1f} ms")
    print(f"  {args.clients} clients, {args.rows:,} rows and {len(body):,} bytes a request; all {rows:,} rows survived kill -9")


if __name__ == "__main__":
    main()

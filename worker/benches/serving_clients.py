"""The parts of `serving` that need a client library: serving_clients.py visibility|subscribers|polars ARGUMENT…"""

import base64
import http.client
import os
import selectors
import socket
import statistics
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

import adbc_driver_flightsql.dbapi
import adbc_driver_postgresql.dbapi
import polars
import psycopg

PASSWORD = os.environ["TIDERACE_PASSWORD"]
LOGIN = "Basic " + base64.b64encode(f"tiderace:{PASSWORD}".encode()).decode()
SECONDS = float(os.environ.get("SECONDS_A_RUN", "10"))
SUBSCRIBERS = 1000


def visibility(job: str, reader: str) -> None:
    """The time from sending a row to the job until a query of the reader has returned it."""
    writer, times, end = http.client.HTTPConnection(urlsplit(job).netloc), list[float](), time.monotonic() + SECONDS
    with psycopg.connect(reader, autocommit=True) as connection:
        while (began := time.monotonic()) < end:
            writer.request("POST", "/v1/tables/t", '{"id": 1}', {"Authorization": LOGIN})
            response = writer.getresponse()
            response.read()
            connection.execute(f"SET tiderace.after = '{response.headers['Tiderace-Token']}'")
            assert connection.execute("SELECT n FROM v WHERE id = 1").fetchone() == (len(times) + 1,)
            times.append(1000 * (time.monotonic() - began))
    percentiles = statistics.quantiles(times, n=100)
    print(f"A reader has a write after {percentiles[49]:.1f} ms (p50) and {percentiles[98]:.1f} ms (p99), of {len(times)}.")


def cpu_seconds(process: str) -> float:
    return sum(map(int, Path(f"/proc/{process}/stat").read_text().split()[13:15])) / os.sysconf("SC_CLK_TCK")


def subscribers(port: str, process: str, column: str) -> None:
    """The CPU of a reader whose event streams each filter by another value of `column`."""
    streams = selectors.DefaultSelector()
    for value in range(SUBSCRIBERS):
        stream = socket.create_connection(("127.0.0.1", int(port)))
        path = f"/v1/views/v/changes?snapshot=false&where={column}%3D{value}"
        stream.sendall(f"GET {path} HTTP/1.1\r\nHost: reader\r\nAuthorization: {LOGIN}\r\n\r\n".encode())
        assert b" 200 " in stream.recv(4096)
        streams.register(stream, selectors.EVENT_READ)
    # The first round reads what has piled up.
    for seconds in (2, SECONDS):
        changes, cpu, end = 0, cpu_seconds(process), time.monotonic() + seconds
        while time.monotonic() < end:
            changes += sum(os.read(key.fd, 1 << 20).count(b"event: change") for key, _ in streams.select(1))
            time.sleep(0.02)
    share = 100 * (cpu_seconds(process) - cpu) / SECONDS
    print(f"{SUBSCRIBERS} subscribers by {column} get {changes / SECONDS:.0f} changes/s for {share:.0f} % of a core.")


def into_polars(label: str, url: str) -> None:
    if url.startswith("grpc"):
        connection = adbc_driver_flightsql.dbapi.connect(url, {"username": "tiderace", "password": PASSWORD}, autocommit=True)
    else:
        connection = adbc_driver_postgresql.dbapi.connect(url)
    with connection:
        times = []
        for _ in range(3):
            began = time.monotonic()
            rows = len(polars.read_database("SELECT * FROM v", connection))
            times.append(time.monotonic() - began)
    print(f"Polars reads {rows} rows from {label} in {statistics.median(times):.2f} s.")


match sys.argv[1:]:
    case ["visibility", *arguments]:
        visibility(*arguments)
    case ["subscribers", *arguments]:
        subscribers(*arguments)
    case ["polars", *arguments]:
        into_polars(*arguments)
    case _:
        sys.exit(__doc__)

#!/usr/bin/env python3
"""Measures uncached lookups on one core, against a server that takes 20 ms: bench.py TIDERACE [CONCURRENCY…]

The goal is 90 % of concurrency / 20 ms. The time runs from the first request to the last response.
"""

import queue
import select
import socket
import subprocess
import sys
import tempfile
import threading
import time

DELAY_S = 0.02
REQUESTS_PER_SLOT = 256
RESPONSE = b'HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\n{"score":1}'
waiting: queue.SimpleQueue[tuple[float, socket.socket]] = queue.SimpleQueue()
served: list[tuple[float, float]] = []


def receive(listener: socket.socket) -> None:
    """One thread for all connections, as a thread for each would take much of the machine."""
    poll, connections = select.epoll(), {}
    poll.register(listener, select.EPOLLIN)
    while True:
        for descriptor, _ in poll.poll():
            if descriptor == listener.fileno():
                connection = listener.accept()[0]
                connections[connection.fileno()] = connection
                poll.register(connection, select.EPOLLIN)
            elif request := connections[descriptor].recv(4096):
                if request.endswith(b"\r\n\r\n"):
                    waiting.put((time.monotonic(), connections[descriptor]))
            else:
                connections.pop(descriptor).close()


def respond() -> None:
    while True:
        start, connection = waiting.get()
        if (rest_s := start + DELAY_S - time.monotonic()) > 0:
            time.sleep(rest_s)
        served.append((start, time.monotonic()))
        connection.sendall(RESPONSE)


def measure(program: str, port: int, concurrency: int) -> None:
    keys = concurrency * REQUESTS_PER_SLOT
    served.clear()
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as job:
        job.write(f"""
            CREATE TABLE ids (id BIGINT, seen AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '0',
              'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{keys}');
            CREATE TABLE model (id BIGINT, score BIGINT) WITH ('connector' = 'http', 'url' = 'http://127.0.0.1:{port}',
              'format' = 'json', 'http.source.lookup.request.thread-pool.size' = '{concurrency}');
            SELECT sum(score) FROM ids JOIN model FOR SYSTEM_TIME AS OF ids.seen ON model.id = ids.id;""")
        job.flush()
        run = subprocess.run([program, "run", job.name, "--cores=1"], capture_output=True, text=True, check=False)
    if run.returncode or len(served) != keys or str(keys) not in run.stdout:
        sys.exit(f"expected {keys} requests and matches, got {len(served)} requests\n{run.stdout}{run.stderr}")
    rate = keys / (served[-1][1] - min(served)[0])
    delay_ms = 1000 * sum(end - start for start, end in served) / keys
    print(f"| {concurrency} | {rate:.0f} | {100 * rate * DELAY_S / concurrency:.0f} % | {delay_ms:.1f} ms |", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    server = socket.create_server(("127.0.0.1", 0), backlog=1024)
    threading.Thread(target=receive, args=(server,), daemon=True).start()
    threading.Thread(target=respond, daemon=True).start()
    print("| concurrent HTTP lookups | lookups/s | of the limit | the server's actual delay |\n|--:|--:|--:|--:|")
    for count in sys.argv[2:] or ["8", "32", "128"]:
        measure(sys.argv[1], server.getsockname()[1], int(count))

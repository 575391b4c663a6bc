"""Serves ClickHouse's HTTP interface with chdb, which has the whole engine but cannot listen: clickhouse.py HOST PORT FOLDER.

Tests inject faults with files in FOLDER. A statement that contains the text of `lose-request` gets no answer and doesn't run;
one with the text of `lose-answer` runs first, and `lose-answer-if-accepted` spares errors. Each is noted in `lost`. The file
`profile` holds the user's default settings, as a query string.

chdb has no Keeper. If the file `replicas` has their number, replicated tables are imitated by plain ones with a comment. After
`SYSTEM CHANGE REPLICA`, only those remain that were created ON CLUSTER, and `tiderace_commits` lags until `SYSTEM SYNC REPLICA`.
"""

import base64
import re
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from chdb import _chdb

FOLDER = Path(sys.argv[3])
LOGINS = {None, *(f"Basic {base64.b64encode(login).decode()}" for login in (b"default:", b"tiderace:tiderace"))}
ENGINE = _chdb.connect(str(FOLDER / "data"))
LOCK = threading.Lock()
REPLICATED_TABLES = """(SELECT * REPLACE (
    if(comment = 'replicated', 'Replicated' || engine, engine) AS engine,
    if(comment = 'replicated', 'Replicated' || tables.engine_full, tables.engine_full) AS engine_full) FROM system.tables)"""
WINDOW = "SETTINGS non_replicated_deduplication_window = 100"


def with_replicas(statement: str, count: int) -> str:
    """The statement that imitates one for a cluster."""
    lagging = FOLDER / "lagging"
    if statement == "SYSTEM CHANGE REPLICA":
        lagging.touch()
        local = ENGINE.query("SELECT name FROM system.tables WHERE database = 'test' AND comment = ''", "TSV")
        return "; ".join([*(f"DROP TABLE test.{name}" for name in bytes(local.bytes()).decode().split()), "SELECT 1 WHERE 0"])
    if statement.startswith("SYSTEM SYNC REPLICA"):
        lagging.unlink(missing_ok=True)
        return "SELECT 1 WHERE 0"
    if " ON CLUSTER `both` " in statement and " = Replicated" in statement:
        return statement.replace(" ON CLUSTER `both`", "").replace(" = Replicated", " = ") + f" {WINDOW} COMMENT 'replicated'"
    if lagging.exists():
        statement = statement.replace("`tiderace_commits` FINAL WHERE", "`tiderace_commits` FINAL WHERE 0 AND")

    clusters = f"(SELECT 'both' AS cluster, 1 AS shard_num, number = 0 AS is_local FROM numbers({count}))"
    return statement.replace("system.clusters", clusters).replace("system.tables", REPLICATED_TABLES)


def execute(statement: str, data: bytes, settings: dict[str, str]) -> bytes:
    output_format = settings.pop("default_format", "TSV")
    settings.pop("wait_end_of_query", None)
    # All requests share chdb's session.
    settings.pop("session_id", None)
    if (FOLDER / "replicas").exists():
        statement = with_replicas(statement, int((FOLDER / "replicas").read_text()))
    try:
        if settings:
            ENGINE.query("SET " + ", ".join(f"{name} = '{value}'" for name, value in settings.items()))
        if data:
            # chdb's streaming insert reports success when the table has refused the block.
            (FOLDER / "body").write_bytes(data)
            statement = f" FROM INFILE '{FOLDER}/body' FORMAT ".join(statement.rsplit(" FORMAT ", 1))
        return bytes(ENGINE.query(statement, output_format).bytes())
    finally:
        if settings:
            ENGINE.query("SET " + ", ".join(f"{name} = DEFAULT" for name in settings))


def is_lost(fault: str, statement: str) -> bool:
    try:
        text = (FOLDER / fault).read_text()
    except FileNotFoundError:
        return False
    if not text or text not in statement:
        return False
    with (FOLDER / "lost").open("a") as log:
        print(fault, file=log)
    return True


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        profile = FOLDER / "profile"
        settings = dict(parse_qsl(profile.read_text() if profile.exists() else "") + parse_qsl(urlsplit(self.path).query))
        body = self.rfile.read(int(self.headers["Content-Length"]))
        statement, data = (settings.pop("query"), body) if "query" in settings else (body.decode(), b"")
        if self.headers["Authorization"] not in LOGINS:
            self.answer(403, b"Code: 516. DB::Exception: Authentication failed. (AUTHENTICATION_FAILED)")
            return
        if not is_lost("lose-request", statement):
            try:
                with LOCK:
                    status, result = 200, execute(statement, data, settings)
            except RuntimeError as error:
                status, result = 500, str(error).encode()
            if not is_lost("lose-answer", statement) and not (status == 200 and is_lost("lose-answer-if-accepted", statement)):
                self.answer(status, result)
                return
        self.close_connection = True

    def answer(self, status: int, body: bytes) -> None:
        self.send_response_only(status)
        if status != 200 and (code := re.search(rb"Code: (\d+)", body)):
            self.send_header("X-ClickHouse-Exception-Code", code[1].decode())
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()

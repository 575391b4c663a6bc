"""Servers on the loopback address, which start on first use and end with this process."""

import atexit
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

from pyiceberg.catalog.rest import RestCatalog

SCRIPTS = Path(__file__).parents[6] / "e2e/services"
HOME = Path(tempfile.mkdtemp(prefix="tiderace-iceberg-"))
CACHE = os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")
DIST = os.environ.get("TIDERACE_E2E_HOME", f"{CACHE}/tiderace-e2e") + "/dist"
ENV = {"TIDERACE_E2E_DIST": DIST, **os.environ, "TIDERACE_E2E_HOME": str(HOME)}
KEY, SECRET = "tiderace", "tiderace-secret"


@atexit.register
def stop():
    for file in HOME.glob("*/pid"):
        is_postgres = file.parent.name == "postgres"
        os.kill(int(file.read_text().split()[0]), signal.SIGQUIT if is_postgres else signal.SIGKILL)
    shutil.rmtree(HOME, ignore_errors=True)


signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))


def script(name, *arguments, text=""):
    command = [SCRIPTS / f"{name}.sh", *arguments]
    result = subprocess.run(command, env=ENV, input=text, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


def is_free(port):
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


@cache
def start(name, variable):
    ports = (12_000 + (os.getpid() * 4 + n) % 1000 for n in range(1000))
    ENV[variable] = str(next(filter(is_free, ports)))
    script(name, "start")
    return ENV[variable]


def s3_options():
    endpoint = "http://127.0.0.1:" + start("s3", "TIDERACE_S3_PORT")
    return {"s3.endpoint": endpoint, "s3.region": "us-east-1", "s3.access-key-id": KEY, "s3.secret-access-key": SECRET}


def catalog_url():
    s3_options()
    return "http://127.0.0.1:" + start("iceberg-rest", "TIDERACE_ICEBERG_PORT")


@cache
def catalog():
    client = RestCatalog("test", uri=catalog_url(), **s3_options())
    client.create_namespace_if_not_exists("db")
    return client


def postgres():
    port = start("postgres", "TIDERACE_PG_PORT")
    script("postgres", "sql", text="CREATE DATABASE shop")
    return port


def sql(text):
    return sorted(line for line in script("postgres", "sql", "shop", text=text).splitlines() if "|" in line)

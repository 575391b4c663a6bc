"""moto's Glue behind a gateway that checks signatures and versions, and injects failures."""

import json
import threading
from functools import cache

import foreign
import gateway
import servers
from pyiceberg.catalog.glue import GlueCatalog


def moto():
    return "http://127.0.0.1:" + servers.start("glue", "TIDERACE_GLUE_PORT")


@cache
def catalog():
    login = {"glue.region": "eu-west-1", "glue.access-key-id": servers.KEY, "glue.secret-access-key": servers.SECRET}
    return GlueCatalog("glue", **login, **servers.s3_options(), **{"glue.endpoint": moto()})


def entry(database, table):
    found = catalog().glue.get_table(DatabaseName=database, Name=table)["Table"]
    return json.loads(json.dumps(found, default=str))


class Handler(gateway.Handler):
    def do_POST(self):
        self.body = self.rfile.read(int(self.headers["Content-Length"]))
        status, content = self.answer(json.loads(self.body))
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(content)

    def answer(self, request):
        if not self.is_logged_in():
            return 400, b'{"__type": "InvalidSignatureException", "Message": "wrong signature"}'
        fault = None
        if self.headers["X-Amz-Target"] == "AWSGlue.UpdateTable":
            name, fault, self.server.fault = (request["DatabaseName"], request["TableInput"]["Name"]), self.server.fault, None
            if fault == "throttle":
                return 400, b'{"__type": "ThrottlingException"}'
            if fault == "foreign commit":
                foreign.append(catalog().load_table(name), [9], "foreign")
            # moto ignores the version.
            if request["VersionId"] != entry(*name)["VersionId"]:
                return 400, b'{"__type": "ConcurrentModificationException"}'
        status, _, content = self.forward(moto(), self.path, self.headers)
        return (504, b"") if fault == "lost answer" else (status, content)


def start(name):
    catalog()
    server = gateway.GATEWAYS[name] = gateway.Gateway("sigv4", Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.url


def keys(name):
    return sorted(catalog().load_table(name).scan().to_arrow()["k"].to_pylist())


def database_with_hive_table(name, location):
    catalog().create_namespace(name, {"location": location})
    catalog().glue.create_table(DatabaseName=name, TableInput={"Name": "hive", "TableType": "EXTERNAL_TABLE"})

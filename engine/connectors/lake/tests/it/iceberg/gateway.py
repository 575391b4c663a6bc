"""Makes the reference catalog look like a hosted one: a prefix, logins, vended keys and failures."""

import json
import re
import threading
import time
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

import foreign
import servers
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

PREFIX = "catalogs/arn%3Aa%2Fb"
GRANT = {"grant_type": "client_credentials", "client_id": "me", "client_secret": "a&b:c", "scope": "PRINCIPAL_ROLE:ALL"}
GATEWAYS = {}


class Gateway(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, login, handler):
        super().__init__(("127.0.0.1", 0), handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.login, self.token, self.fault, self.sessions = login, "old", None, set()


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def serve(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path.startswith("/v1/"):
            status, answer = self.catalog()
            headers, content = [], json.dumps(answer).encode()
        else:
            status, headers, content = self.storage()
        self.send_response_only(status)
        for header in headers:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = serve

    def forward(self, url, path, headers):
        with closing(HTTPConnection(url.removeprefix("http://"))) as connection:
            connection.request(self.command, path, self.body, dict(headers))
            response = connection.getresponse()
            return response.status, response.getheaders(), response.read()

    def storage(self):
        """The S3 server has no sessions, so the request is signed again."""
        if "Credential=vended/" not in self.headers["Authorization"]:
            return 403, [], b""
        self.server.sessions.add(self.headers["X-Amz-Security-Token"])
        url = servers.s3_options()["s3.endpoint"]
        kept = {name: value for name, value in self.headers.items() if name.lower().startswith(("range", "if-", "content-"))}
        request = AWSRequest(self.command, url + self.path, kept, self.body)
        S3SigV4Auth(Credentials(servers.KEY, servers.SECRET), "s3", "us-east-1").add_auth(request)
        return self.forward(url, self.path, request.headers)

    def catalog(self):
        if self.path == "/v1/oauth/tokens":
            is_known = dict(parse_qsl(self.body.decode())) == GRANT
            return (200, {"access_token": self.server.token}) if is_known else (401, {"error": "invalid_client"})
        if not self.is_logged_in():
            return 401, {"error": {"message": f"rejected {self.headers['Authorization']}"}}
        if self.path == "/v1/config?warehouse=arn%3Aa%2Fb%20c":
            return 200, {"defaults": {"prefix": "wrong"}, "overrides": {"prefix": PREFIX}}
        if not self.path.startswith(f"/v1/{PREFIX}/"):
            return 400, {}
        if self.server.fault in ("503", "404"):
            return int(self.server.fault), {}
        is_lost = b"add-snapshot" in self.body and self.disturb_commit()
        status, _, content = self.forward(servers.catalog_url(), self.path.replace(f"/{PREFIX}", ""), self.headers)
        return (504, {}) if is_lost else (status, {**json.loads(content), **self.vended()})

    def disturb_commit(self):
        name, fault, self.server.fault = f"hosted.eu.{self.server.login}", self.server.fault, None
        if fault == "foreign commit":
            foreign.append(servers.catalog().load_table(name), [9], "foreign")
        if fault == "branch commit":
            foreign.append_to_branch(name)
        return fault == "lost answer"

    def vended(self):
        keys = {"s3.access-key-id": "vended", "s3.secret-access-key": "vended"}
        session = {"s3.session-token": self.server.token, "s3.session-token-expires-at-ms": f"{time.time() + 2:.0f}000"}
        wrong = [{"prefix": it, "config": dict.fromkeys(keys, "wrong")} for it in ["s3", "s3://tiderace/iceberg/other"]]
        right = {"prefix": "s3://tiderace/iceberg", "config": keys | session}
        return {"config": {"s3.endpoint": self.server.url}, "storage-credentials": [right, *wrong]}

    def is_logged_in(self):
        given = self.headers.get("Authorization", "")
        match self.server.login:
            case "token":
                return given == "Bearer fixed" and self.headers["X-Tenant"] == "blue"
            case "oauth":
                wants_keys = self.headers["X-Iceberg-Access-Delegation"] == "vended-credentials"
                return given == f"Bearer {self.server.token}" and wants_keys
            case "sigv4":
                return given.endswith(self.signature(re.search("SignedHeaders=([^,]+)", given)[1].split(";")))
        return True

    def signature(self, names):
        request = AWSRequest(self.command, self.server.url + self.path, {name: self.headers[name] for name in names}, self.body)
        request.context["timestamp"] = self.headers["X-Amz-Date"]
        signer = SigV4Auth(Credentials(servers.KEY, servers.SECRET), "glue", "eu-west-1")
        assert signer.payload(request) == self.headers["X-Amz-Content-SHA256"]
        return signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)


def start(login):
    servers.catalog()
    gateway = GATEWAYS[login] = Gateway(login, Handler)
    threading.Thread(target=gateway.serve_forever, daemon=True).start()
    return gateway.url


def rotate(login):
    GATEWAYS[login].token = "new"


def has_seen_new_keys(login):
    return GATEWAYS[login].sessions == {"old", "new"}


def inject(login, fault):
    GATEWAYS[login].fault = fault

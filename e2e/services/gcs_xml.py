"""Adds the uploads of Google's XML API to fake-gcs-server, which has them only in the JSON API.

Usage: gcs_xml.py PORT SERVER_PORT SERVER_COMMAND...

The server still decides whether a condition holds, and answers reads, listings and deletes itself. As Google's service
may, this one refuses a second change of an object within a second.
"""

import json
import re
import subprocess
import sys
import time
import uuid
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

Response = tuple[int, dict[str, str], bytes]
UPLOADS: dict[str, dict[int, bytes]] = {}
CHANGE_INTERVAL_S = 1.0
CHANGED: dict[str, float] = {}


def forward(method: str, path: str, headers: dict[str, str], body: bytes = b"") -> Response:
    connection = HTTPConnection("127.0.0.1", int(sys.argv[2]))
    connection.request(method, path, body, headers)
    response = connection.getresponse()
    return response.status, {name: value for name, value in response.getheaders() if name != "Transfer-Encoding"}, response.read()


def error(status: int, code: str) -> Response:
    return status, {}, f"<Error><Code>{code}</Code></Error>".encode()


def store(bucket: str, key: str, content: bytes, generation: str | None) -> Response:
    query = {"uploadType": "multipart"} | ({"ifGenerationMatch": generation} if generation else {})
    boundary = uuid.uuid4().hex
    start = f"--{boundary}\r\n\r\n{json.dumps({'name': key})}\r\n--{boundary}\r\n\r\n".encode()
    headers = {"Content-Type": f"multipart/related; boundary={boundary}"}
    body = start + content + f"\r\n--{boundary}--".encode()
    status, _, answer = forward("POST", f"/upload/storage/v1/b/{bucket}/o?{urlencode(query)}", headers, body)
    return status, {"ETag": json.loads(answer)["etag"]} if status == 200 else {}, b""


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def respond(self, body: bytes) -> Response:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        bucket, _, key = unquote(url.path[1:]).partition("/")
        if bucket != "tiderace":
            return error(404, "NoSuchBucket")
        if "uploads" in query:
            UPLOADS[upload := uuid.uuid4().hex] = {}
            return 200, {}, f"<InitiateMultipartUploadResult><UploadId>{upload}</UploadId></InitiateMultipartUploadResult>".encode()
        if "uploadId" in query:
            return self.continue_upload(bucket, key, query, body)
        if self.command in ("PUT", "DELETE"):
            return self.change(bucket, key, body)
        return self.pass_on()

    def pass_on(self) -> Response:
        return forward(self.command, self.path, {name: value for name, value in self.headers.items() if name.lower() != "host"})

    def change(self, bucket: str, key: str, body: bytes) -> Response:
        # A condition that fails changes nothing, and so is not limited.
        generation = self.headers["x-goog-if-generation-match"]
        if not generation and time.monotonic() < CHANGED.get(key, -CHANGE_INTERVAL_S) + CHANGE_INTERVAL_S:
            return error(429, "SlowDown")
        response = store(bucket, key, body, generation) if self.command == "PUT" else self.pass_on()
        if response[0] < 300:
            CHANGED[key] = time.monotonic()
        return response

    def continue_upload(self, bucket: str, key: str, query: dict[str, str], body: bytes) -> Response:
        if query["uploadId"] not in UPLOADS:
            return error(404, "NoSuchUpload")
        if self.command == "PUT":
            UPLOADS[query["uploadId"]][int(query["partNumber"])] = body
            return 200, {"ETag": query["partNumber"]}, b""
        parts = UPLOADS.pop(query["uploadId"])
        if self.command == "DELETE":
            return 204, {}, b""
        status, headers, _ = store(bucket, key, b"".join(parts[int(n)] for n in re.findall(rb"<PartNumber>(\d+)", body)), None)
        return status, {}, f"<CompleteMultipartUploadResult><ETag>{headers['ETag']}</ETag></CompleteMultipartUploadResult>".encode()

    def do_GET(self) -> None:
        length = int(self.headers["Content-Length"] or 0)
        if len(body := self.rfile.read(length)) < length:
            return
        status, headers, content = self.respond(body)
        self.send_response_only(status)
        defaults = {"Content-Length": str(len(content)), "Connection": self.headers["Connection"] or "keep-alive"}
        for name, value in (defaults | headers).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET


if __name__ == "__main__":
    subprocess.Popen(sys.argv[3:])
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()

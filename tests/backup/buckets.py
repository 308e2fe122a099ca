"""Stand-ins for S3 and Google Cloud Storage that check rights, and a relay that breaks connections.

They have one bucket, named "bucket", and only what rclone uses. Their checks were not compared with a real cloud.
"""

import contextlib
import hashlib
import http.server
import json
import re
import secrets
import select
import socket
import socketserver
import threading
import urllib.parse

from nodes import HOST

DATE = "2020-01-01T00:00:00Z"


@contextlib.contextmanager
def serve(handler, tls=None, **state):
    with http.server.ThreadingHTTPServer((HOST, 0), handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        vars(server).update(state)
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield server
        finally:
            server.shutdown()


class Relay(socketserver.BaseRequestHandler):
    """The server has `target_port`, and `cuts`: for "up" and "down", how many connections break after 300 kB."""

    def handle(self):
        with contextlib.suppress(OSError), socket.create_connection((HOST, self.server.target_port)) as target:
            ways, sizes = {self.request: ("up", target), target: ("down", self.request)}, {"up": 0, "down": 0}
            while data := (source := select.select(ways, [], [])[0][0]).recv(65536):
                way, other = ways[source]
                sizes[way] += len(data)
                if sizes[way] > 300_000 and self.server.cuts[way]:
                    self.server.cuts[way] -= 1
                    return
                other.sendall(data)


class Bucket(http.server.BaseHTTPRequestHandler):
    """The server has `rights`, `objects` and `parts`."""

    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def read(self, size):
        if len(data := self.rfile.read(size)) < size:
            raise ConnectionError
        return data

    def read_body(self):
        body, size = self.read(int(self.headers.get("Content-Length", 0))), "Transfer-Encoding" in self.headers
        while size:
            size = int(self.rfile.readline() or b"1", 16)
            body += self.read(size + 2)[:-2]
        return body

    def do_GET(self):
        url = urllib.parse.urlsplit(self.path)
        try:
            status, body, headers = self.respond(urllib.parse.unquote(url.path), dict(urllib.parse.parse_qsl(url.query, True)), self.read_body())
        except PermissionError:
            status, body, headers = 403, "<Error><Code>AccessDenied</Code></Error>", {}
        except KeyError:
            status, body, headers = 404, "", {}
        body = json.dumps(body) if isinstance(body, dict) else body
        self.send_response(status)
        for header in {"Content-Length": len(body), "Last-Modified": self.date_time_string(0), **headers}.items():
            self.send_header(*header)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body.encode() if isinstance(body, str) else body)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    def need(self, right):
        if right not in self.server.rights:
            raise PermissionError

    def names(self, query):
        return sorted(name for name in self.server.objects if name.startswith(query.get("prefix", "")))

    def download(self, name):
        data, first = self.server.objects[name], int(re.search(r"\d+", self.headers.get("Range", "0"))[0])
        return (206, data[first:], {"Content-Range": f"bytes {first}-{len(data) - 1}/{len(data)}"}) if first else (200, data, {})

    def complete(self, name):
        self.server.objects[name] = b"".join(part for _, part in sorted(self.server.parts.pop(name).items()))


class S3(Bucket):
    def end_headers(self):
        self.send_header("x-amz-request-id", "1" + secrets.token_hex(8))
        super().end_headers()

    def respond(self, path, query, body):
        name, objects, parts = path[len("/bucket/") :], self.server.objects, self.server.parts
        if not name:
            self.need("s3:CreateBucket" if self.command == "PUT" else "s3:ListBucket")
            found = (f"<Contents><Key>{key}</Key><Size>{len(objects[key])}</Size><LastModified>{DATE}</LastModified></Contents>" for key in self.names(query))
            return 200, f"<ListBucketResult>{''.join(found)}</ListBucketResult>", {}
        if self.command in ("GET", "HEAD"):
            self.need("s3:GetObject")
            return self.download(name)
        if self.command == "DELETE":
            self.need("s3:AbortMultipartUpload" if "uploadId" in query else "s3:DeleteObject")
            del (parts if "uploadId" in query else objects)[name]
            return 204, "", {}
        self.need("s3:PutObject")
        if "X-Amz-Acl" in self.headers:
            self.need("s3:PutObjectAcl")
        if "uploads" in query:
            parts[name] = {}
        elif "partNumber" in query:
            parts[name][int(query["partNumber"])] = body
        elif "uploadId" in query:
            self.complete(name)
        else:
            objects[name] = body
        return 200, "<Result><UploadId>1</UploadId></Result>", {"ETag": f'"{hashlib.md5(body).hexdigest()}"'}


class Google(Bucket):
    """The bucket has uniform access, so it refuses ACLs."""

    def describe(self, name):
        return {"name": name, "size": str(len(self.server.objects[name])), "updated": DATE, "mediaLink": f"http://{self.headers['Host']}/b/bucket/o/{name}?alt=media"}

    def respond(self, path, query, body):
        if path == "/token":
            return 200, {"access_token": "for-tests", "expires_in": 3600}, {"Content-Type": "application/json"}
        if self.headers["Authorization"] != "Bearer for-tests" or "predefinedAcl" in query or "/b/bucket/o" not in path:
            raise PermissionError
        if path.startswith("/upload"):
            return self.upload(query, body)
        if not (name := path.partition("/o/")[2]):
            self.need("storage.objects.list")
            return 200, {"items": list(map(self.describe, self.names(query)))}, {}
        self.need(f"storage.objects.{self.command.lower()}")
        if self.command == "DELETE":
            del self.server.objects[name]
            return 204, "", {}
        return self.download(name) if query["alt"] == "media" else (200, self.describe(name), {})

    def upload(self, query, body):
        name, parts = query["name"], self.server.parts
        self.need("storage.objects.delete" if name in self.server.objects else "storage.objects.create")
        if query["uploadType"] == "resumable":
            parts[name] = {}
            return 200, "", {"Location": f"http://{self.headers['Host']}{self.path.replace('resumable', 'part')}"}
        if query["uploadType"] == "multipart":
            parts[name] = {0: body.split(b"\r\n--" + self.headers.get_boundary().encode())[1].partition(b"\r\n\r\n")[2]}
        else:
            parts[name][int(re.search(r"\d+", self.headers["Content-Range"])[0])] = body
            if self.headers["Content-Range"].endswith("*"):
                return 200, "", {"X-Http-Status-Code-Override": 308}
        self.complete(name)
        return 200, self.describe(name), {}

"""Encrypts the payloads of one namespace, as its workers and as a codec server for browsers."""

import json
from base64 import b64decode, b64encode
from http.server import BaseHTTPRequestHandler

from temporalio.api.common.v1 import Payload
from temporalio.converter import PayloadCodec

NAMESPACE = "secrets"
ENCODING = b"binary/encrypted"
UNREADABLE = b"encrypted with another key"


class Secret(PayloadCodec):
    """Turns every byte, which stands for encryption."""

    async def encode(self, payloads):
        return [Payload(metadata={"encoding": ENCODING}, data=turned(p.SerializeToString())) for p in payloads]

    async def decode(self, payloads):
        return [Payload.FromString(turned(p.data)) if p.metadata["encoding"] == ENCODING else p for p in payloads]


def turned(data):
    return bytes(byte ^ 0xFF for byte in data)


class CodecServer(BaseHTTPRequestHandler):
    is_down = False
    allows_cookies = True
    authorization = None

    def do_OPTIONS(self):
        self.answer(b"")

    def do_POST(self):
        sent = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["payloads"]
        CodecServer.authorization = self.headers["Authorization"]
        if any(b64decode(payload.get("data", "")) == UNREADABLE for payload in sent):
            return self.answer(b"wrong key", 400)
        if self.headers["X-Namespace"] == NAMESPACE:
            sent = [{"/codec/encode": encoded, "/codec/decode": decoded}[self.path](payload) for payload in sent]
        return self.answer(json.dumps({"payloads": sent}).encode())

    def answer(self, body, status=200):
        self.send_response(503 if self.is_down else status)
        self.send_header("Access-Control-Allow-Origin", self.headers["Origin"])
        if self.allows_cookies:
            self.send_header("Access-Control-Allow-Credentials", "true")
        self.send_header("Access-Control-Allow-Headers", "Authorization, Content-Type, X-Namespace")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def encoded(payload):
    metadata = {name: b64decode(value) for name, value in payload["metadata"].items()}
    data = Payload(metadata=metadata, data=b64decode(payload["data"])).SerializeToString()
    return {"metadata": {"encoding": b64encode(ENCODING).decode()}, "data": b64encode(turned(data)).decode()}


def decoded(payload):
    plain = Payload.FromString(turned(b64decode(payload["data"])))
    metadata = {name: b64encode(value).decode() for name, value in plain.metadata.items()}
    return {"metadata": metadata, "data": b64encode(plain.data).decode()}

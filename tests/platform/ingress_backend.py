"""A web service behind the ingress. It reports its version, and echoes a POST or one short WebSocket message."""

import base64
import hashlib
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

# RFC 6455, section 1.3.
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        if key := self.headers["Sec-WebSocket-Key"]:
            self.echo_websocket(key)
        else:
            self.reply(f"{sys.argv[1]} {self.headers['X-Forwarded-Proto']}".encode())

    def do_POST(self) -> None:
        self.reply(self.rfile.read(int(self.headers["Content-Length"])))

    def reply(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def echo_websocket(self, key: str) -> None:
        accept = base64.b64encode(hashlib.sha1((key + WEBSOCKET_GUID).encode()).digest())
        self.send_response(101)
        self.send_header("Upgrade", "websocket")
        self.send_header("Connection", "Upgrade")
        self.send_header("Sec-WebSocket-Accept", accept.decode())
        self.end_headers()
        kind, length = self.rfile.read(2)
        mask, payload = self.rfile.read(4), self.rfile.read(length & 0x7F)
        self.wfile.write(bytes([kind, len(payload), *(byte ^ mask[at % 4] for at, byte in enumerate(payload))]))
        self.close_connection = True


ThreadingHTTPServer(("", int(os.environ["PORT_HTTP"])), Handler).serve_forever()

"""An HTTPS service for the tests of lookup tables and of the `http` sink.

Usage: service.py DIRECTORY HOST PORT. The directory has the certificate, the key and the expected `token`. While it has
a file `overloaded` or `stalled`, requests get 503 or no response. Each request is logged to `requests`.
"""

import base64
import itertools
import random
import ssl
import sys
import threading
import time
from pathlib import Path

from flask import Flask, abort, request
from werkzeug.serving import make_server

directory = Path(sys.argv[1])
app = Flask(__name__)
app.json.compact = False
lock = threading.Lock()
active = 0


def append(name, data):
    with lock, open(directory / name, "ab") as file:
        file.write(data)


@app.before_request
def admit():
    global active
    if request.headers.get("Authorization") != (directory / "token").read_text().strip():
        abort(401)
    if (directory / "overloaded").exists():
        abort(503)
    while (directory / "stalled").exists():
        time.sleep(0.01)
    with lock:
        active += 1
        concurrency = active
    append("requests", f"{concurrency} {request.path}\n".encode())
    # Varying latency reorders the responses.
    time.sleep(random.random() / 50)
    with lock:
        active -= 1


@app.get("/users/<int:number>")
def user(number):
    if number % 10 == 9:
        abort(404)
    return {"name": f"user {number}", "tags": [number, number + 1], "unused": True}


@app.get("/echo/<segment>")
def echo(segment):
    return {"seen": f"{segment}|{request.args['text']}|{len(request.args)}"}


@app.post("/score")
def score():
    return {"score": request.json["amount"] * 2, "seen": request.json["country"]}


@app.get("/responses/<kind>")
def responses(kind):
    return {
        "valid": {"n": 1},
        "empty": ("", 204),
        "html": "<html>",
        "mistyped": {"n": "one"},
        "refused": ("unknown kind", 422),
        "endless": (b" " * 4096 for _ in itertools.count()),
    }[kind]


@app.post("/events")
def events():
    append("events", request.get_data())
    return "", 204


def write_pem(name, label):
    text = base64.encodebytes((directory / f"{name}.der").read_bytes()).decode()
    path = directory / f"{name}.pem"
    path.write_text(f"-----BEGIN {label}-----\n{text}-----END {label}-----\n")
    return path


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(write_pem("certificate", "CERTIFICATE"), write_pem("key", "PRIVATE KEY"))
server = make_server(sys.argv[2], int(sys.argv[3]), app, threaded=True, ssl_context=context)
print(server.port, flush=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
# The service stops with the test, which holds the other end of this pipe.
sys.stdin.read()

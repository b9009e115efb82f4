"""A web service that writes each `POST /events` to the Kafka topic `events`, and responds once Kafka has the event."""

import json
import os
from concurrent.futures import Future
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from confluent_kafka import Producer

BODY_MAX = 1024

producer = Producer(
    {"bootstrap.servers": os.environ["BROKERS"], "enable.idempotence": True, "delivery.timeout.ms": 20_000}
)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.respond(HTTPStatus.OK if self.path == "/health" else HTTPStatus.NOT_FOUND)

    def do_POST(self) -> None:
        self.respond(self.store() if self.path == "/events" else HTTPStatus.NOT_FOUND)

    def store(self) -> HTTPStatus:
        try:
            length = int(self.headers.get("Content-Length", ""))
            if not 0 < length <= BODY_MAX:
                return HTTPStatus.REQUEST_ENTITY_TOO_LARGE
            body = json.loads(self.rfile.read(length))
            event = {"id": str(body["id"]), "page": str(body["page"])}
        except (ValueError, KeyError, TypeError):
            return HTTPStatus.BAD_REQUEST
        delivered: Future[bool] = Future()
        producer.produce("events", json.dumps(event), on_delivery=lambda error, _: delivered.set_result(error is None))
        return HTTPStatus.NO_CONTENT if delivered.result() else HTTPStatus.SERVICE_UNAVAILABLE

    def respond(self, status: HTTPStatus) -> None:
        self.send_response(status)
        self.end_headers()


Thread(target=ThreadingHTTPServer(("", int(os.environ["PORT_HTTP"])), Handler).serve_forever, daemon=True).start()
while True:
    # Runs the delivery callbacks.
    producer.poll(1)

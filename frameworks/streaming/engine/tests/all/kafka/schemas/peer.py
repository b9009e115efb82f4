"""Confluent's serializers, fastavro and protoc as the peers of a job, and a small schema registry.

Each line of standard input is an expression over the functions below. Its result is printed as one line of JSON, with
bytes in hexadecimal.
"""

import base64
import datetime
import decimal
import io
import json
import ssl
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import ClassVar
from urllib.parse import unquote, urlsplit

import fastavro
import grpc_tools
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.type import date_pb2
from grpc_tools import protoc

Decimal, date, time = decimal.Decimal, datetime.date, datetime.time
STRATEGY = {"subject.name.strategy.type": "TOPIC"}


def utc(text):
    return datetime.datetime.fromisoformat(text + "+00:00")


def compile_protobuf(files):
    """Returns the descriptors of `files`, after those of their imports."""
    with tempfile.TemporaryDirectory() as directory:
        for name, text in files.items():
            Path(directory, name).write_text(text)
        includes = [directory, Path(grpc_tools.__file__).parent / "_proto", Path(date_pb2.__file__).parents[2]]
        output = Path(directory, "descriptors")
        flags = [*(f"-I{path}" for path in includes), "--include_imports", f"-o{output}"]
        assert protoc.main(["protoc", *flags, *files]) == 0
        return descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes()).file


class Registry(BaseHTTPRequestHandler):
    """The requests of Confluent's REST API that serializers use."""

    schemas, subjects, requests = [], {}, []
    # A registry returns Protobuf as text, even if a client has registered a descriptor.
    sources: ClassVar = {}
    login = None
    # A status for all responses, or "drop" to close connections.
    failure = None

    def do_GET(self):
        self.handle_request(None)

    def do_POST(self):
        self.handle_request(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))

    def handle_request(self, body):
        url = urlsplit(self.path)
        self.requests.append(url.path)
        if self.failure == "drop":
            return
        if self.failure:
            status, response = self.failure, {"error_code": self.failure, "message": "failure on request"}
        elif self.login and self.headers["Authorization"] != "Basic " + base64.b64encode(self.login).decode():
            status, response = 401, {"error_code": 401, "message": "Unauthorized"}
        else:
            try:
                status, response = 200, self.route([unquote(part) for part in url.path.split("/")[1:]], body)
                response = self.formatted(response, "format=serialized" in url.query)
            except (LookupError, ValueError):
                status, response = 404, {"error_code": 40403, "message": "Schema not found"}
        content = json.dumps(response).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/vnd.schemaregistry.v1+json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def route(self, path, body):
        if path[:2] == ["schemas", "ids"]:
            return dict(enumerate(self.schemas, 1))[int(path[2])]
        ids = self.subjects.setdefault(path[1], [])
        if body is None:
            version = len(ids) if path[3] == "latest" else int(path[3])
        else:
            schema = {key: body[key] for key in ("schema", "schemaType", "references") if body.get(key)}
            if path[2:] == ["versions"]:
                if schema not in self.schemas:
                    self.schemas.append(schema)
                if self.schemas.index(schema) + 1 not in ids:
                    ids.append(self.schemas.index(schema) + 1)
            version = ids.index(self.schemas.index(schema) + 1) + 1
        return {**self.schemas[ids[version - 1] - 1], "id": ids[version - 1], "subject": path[1], "version": version}

    def formatted(self, response, serialized):
        if response.get("schemaType") != "PROTOBUF":
            return response
        text = response["schema"]
        if ";" in text and serialized:
            text = base64.b64encode(compile_protobuf({"main.proto": text})[-1].SerializeToString()).decode()
        elif ";" not in text and not serialized:
            text = self.sources.get(descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(text)).name, text)
        return {**response, "schema": text}

    def log_message(self, *arguments):
        pass


def serve(certificate=None):
    """Starts a server of the registry, with TLS if there is a file with a certificate and key. Returns its URL."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Registry)
    if certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"{'https' if certificate else 'http'}://127.0.0.1:{server.server_port}"


def connect(url):
    global client
    client = SchemaRegistryClient({"url": url})


def avro_schema(text, references):
    return Schema(text, "AVRO", [SchemaReference(name, name, 1) for name in references])


def register_avro(name, text, references=()):
    return client.register_schema(name, avro_schema(text, references))


def write_avro(topic, text, values, references=(), field="value"):
    serialize = AvroSerializer(client, avro_schema(text, references), conf=dict(STRATEGY))
    return [serialize(value, SerializationContext(topic, field)) for value in values]


def read_avro(topic, records, field="value"):
    deserialize = AvroDeserializer(client, conf=dict(STRATEGY))
    return [show(deserialize(bytes.fromhex(record), SerializationContext(topic, field))) for record in records]


def write_bare_avro(text, values):
    outputs = [io.BytesIO() for _ in values]
    for output, value in zip(outputs, values):
        fastavro.schemaless_writer(output, json.loads(text), value)
    return [output.getvalue() for output in outputs]


def write_avro_file(path, text, values):
    with open(path, "wb") as file:
        fastavro.writer(file, json.loads(text), values)


def read_bare_avro(text, records):
    return [show(fastavro.schemaless_reader(io.BytesIO(bytes.fromhex(record)), json.loads(text))) for record in records]


def message_class(files, name):
    pool = descriptor_pool.DescriptorPool()
    for file in compile_protobuf(files):
        pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


def write_protobuf(topic, files, name, values, as_text=True):
    if as_text:
        Registry.sources.update(files)
    message = message_class(files, name)
    serialize = ProtobufSerializer(message, client, dict(STRATEGY))
    return [
        serialize(json_format.ParseDict(value, message()), SerializationContext(topic, "value")) for value in values
    ]


def read_protobuf(topic, name, records):
    """Compiles the text that the registry has for the topic."""
    text = SchemaRegistryClient(client._conf).get_latest_version(f"{topic}-value").schema.schema_str
    deserialize = ProtobufDeserializer(message_class({"main.proto": text}, name), dict(STRATEGY))
    return [
        show_message(deserialize(bytes.fromhex(record), SerializationContext(topic, "value"))) for record in records
    ]


def write_bare_protobuf(files, name, values):
    message = message_class(files, name)
    return [json_format.ParseDict(value, message()).SerializeToString() for value in values]


def read_bare_protobuf(files, name, records):
    message = message_class(files, name)
    return [show_message(message.FromString(bytes.fromhex(record))) for record in records]


def show_message(message):
    return show(json_format.MessageToDict(message, preserving_proto_field_name=True))


def show(value):
    text = lambda other: other.hex() if isinstance(other, bytes) else str(other)
    return json.dumps(value, default=text, ensure_ascii=False, separators=(",", ":"), sort_keys=True)


for line in sys.stdin:
    print(json.dumps(eval(json.loads(line)), default=bytes.hex), flush=True)

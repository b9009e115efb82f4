"""Writes and reads Avro files with fastavro, and length-delimited files with Google's protobuf package."""

import json
import sys
from pathlib import Path

import fastavro
from google.protobuf import descriptor_pb2, message_factory, proto
from grpc_tools import protoc

NUMBER = {"name": "n", "type": "long"}
WORD = {"name": "word", "type": ["null", "string"]}
# Each codec has 100 rows, with a schema of its own.
FIELDS = {
    "null": [NUMBER, WORD],
    "deflate": [WORD, {"name": "tags", "type": {"type": "array", "items": "int"}}, NUMBER],
    "snappy": [{"name": "n", "type": "int"}, {"name": "word", "type": "string"}],
    "zstandard": [NUMBER],
    "bzip2": [NUMBER, WORD],
}


def message_class(directory: Path):
    descriptors = directory / "row.descriptors"
    assert protoc.main(["protoc", f"-I{directory}", f"-o{descriptors}", "row.proto"]) == 0
    files = descriptor_pb2.FileDescriptorSet.FromString(descriptors.read_bytes()).file
    return message_factory.GetMessages(files)["Row"]


def write(directory: Path) -> None:
    for index, (codec, fields) in enumerate(FIELDS.items()):
        rows = [{"n": n, "word": f"w{n}", "tags": [n, 1]} for n in range(index * 100, index * 100 + 100)]
        with (directory / f"{codec}.avro").open("wb") as file:
            schema = {"type": "record", "name": "Row", "fields": fields}
            fastavro.writer(file, schema, rows, codec=codec, sync_interval=100, sync_marker=b"0123456789abcdef")
    row = message_class(directory)
    with (directory / "rows.pb").open("wb") as file:
        for n in range(100):
            proto.serialize_length_prefixed(row(n=n, word="w" * (n * 3)), file)


def read(directory: Path) -> None:
    rows = []
    for path in directory.glob("out/*.avro"):
        with path.open("rb") as file:
            records = fastavro.reader(file)
            rows += [[records.codec, record["n"], record["word"]] for record in records]
    row = message_class(directory)
    for path in directory.glob("out/*.pb"):
        with path.open("rb") as file:
            while (message := proto.parse_length_prefixed(row, file)) is not None:
                rows.append(["protobuf", message.n, message.word])
    print(json.dumps(rows))


{"write": write, "read": read}[sys.argv[1]](Path(sys.argv[2]))

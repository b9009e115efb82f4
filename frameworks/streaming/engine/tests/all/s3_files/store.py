"""Starts moto and prints its address. Then runs a command for each input line, a JSON array, and prints its result.

With PROFFER_S3_ADDRESS, it uses the server at that loopback address instead of moto.
"""

import contextlib
import json
import logging
import os
import sys
from pathlib import Path

import boto3  # type: ignore[import-untyped]
import duckdb
from moto.server import ThreadedMotoServer


def start() -> str:
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0)
    with contextlib.redirect_stdout(sys.stderr):
        server.start()
    return "{}:{}".format(*server.get_host_and_port())


address = os.environ.get("PROFFER_S3_ADDRESS") or start()
client = boto3.client(
    "s3",
    endpoint_url=f"http://{address}",
    region_name="us-east-1",
    aws_access_key_id="someone",
    aws_secret_access_key="secret-of-someone",
)


def keys(bucket: str) -> list[str]:
    pages = client.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    return [item["Key"] for page in pages for item in page.get("Contents", [])]


def download(bucket: str, directory: str) -> None:
    for key in keys(bucket):
        path = Path(directory, key)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(client.get_object(Bucket=bucket, Key=key)["Body"].read())


def query(_: str, sql: str) -> list[str]:
    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1})
    return [line for (line,) in connection.sql(sql).fetchall()]


COMMANDS = {
    "create": lambda bucket: client.create_bucket(Bucket=bucket),
    "put": lambda bucket, key, path: client.put_object(Bucket=bucket, Key=key, Body=Path(path).read_bytes()),
    "delete": lambda bucket, key: client.delete_object(Bucket=bucket, Key=key),
    "keys": keys,
    "download": download,
    "query": query,
}

print(json.dumps(address), flush=True)
for line in sys.stdin:
    name, *arguments = json.loads(line)
    print(json.dumps(COMMANDS[name](*arguments), default=str), flush=True)  # type: ignore[operator]

"""Starts moto and prints its address. Then runs a command for each input line, a JSON array, and prints its result.

Given the path of the program `weed`, it starts SeaweedFS instead of moto. With PROFFER_S3_ADDRESS, it uses the server at
that loopback address.
"""

import atexit
import contextlib
import json
import logging
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import boto3  # type: ignore[import-untyped]
import duckdb
from moto.server import ThreadedMotoServer


def start_moto() -> str:
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0)
    with contextlib.redirect_stdout(sys.stderr):
        server.start()
    return "{}:{}".format(*server.get_host_and_port())


def start_seaweedfs(program: str) -> str:
    directory = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, directory)
    credentials = [{"accessKey": "someone", "secretKey": "secret-of-someone"}]
    identity = {"name": "someone", "credentials": credentials, "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
    with contextlib.ExitStack() as stack:
        ports = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for name in names}
    flags = {
        **ports,
        "ip": "127.0.0.1",
        "dir": directory,
        "master.telemetry": "false",
        "master.peers": "none",
        "master.volumeSizeLimitMB": 64,
        # Each bucket has volumes of its own.
        "volume.max": 1000,
        "volume.minFreeSpace": 0,
        "filer.localSocket": directory / "filer.sock",
        "s3.localSocket": directory / "s3.sock",
        "s3.config": directory / "s3.json",
        "s3.port.iceberg": 0,
    }
    with (directory / "log").open("w") as log:
        command = [
            program,
            f"-logdir={directory}",
            "server",
            "-s3",
            *(f"-{name}={value}" for name, value in flags.items()),
        ]
        server = subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    # No flag moves these sockets into the directory.
    for part in ("master", "volume", "filer", "s3"):
        atexit.register(Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock").unlink, missing_ok=True)
    atexit.register(server.wait)
    atexit.register(server.kill)
    deadline = time.monotonic() + 120
    while server.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", ports["s3.port"])):
            return f"127.0.0.1:{ports['s3.port']}"
        time.sleep(0.05)
    sys.exit(f"SeaweedFS did not start:\n{(directory / 'log').read_text()}")


address = start_seaweedfs(sys.argv[1]) if sys.argv[1:] else os.environ.get("PROFFER_S3_ADDRESS") or start_moto()
client = boto3.client(
    "s3",
    endpoint_url=f"http://{address}",
    region_name="us-east-1",
    aws_access_key_id="someone",
    aws_secret_access_key="secret-of-someone",
)


def create(bucket: str) -> None:
    client.create_bucket(Bucket=bucket)
    # The first write allocates a bucket's volumes in SeaweedFS, and may fail while another bucket has its first write.
    client.put_object(Bucket=bucket, Key="first", Body=bytes(5000))
    client.delete_object(Bucket=bucket, Key="first")


def keys(bucket: str) -> list[str]:
    pages = client.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    return [item["Key"] for page in pages for item in page.get("Contents", [])]


def download(bucket: str, directory: str, prefix: str = "") -> None:
    for key in keys(bucket):
        if not key.startswith(prefix):
            continue
        path = Path(directory, key)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(client.get_object(Bucket=bucket, Key=key)["Body"].read())


def query(_: str, sql: str) -> list[str]:
    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1})
    return [line for (line,) in connection.sql(sql).fetchall()]


COMMANDS = {
    "create": create,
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

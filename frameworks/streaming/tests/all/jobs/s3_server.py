"""The S3 of moto: prints its address, and then the keys of the bucket `data` for each line of input."""

import contextlib
import json
import logging
import sys

import boto3  # type: ignore[import-untyped]
from moto.server import ThreadedMotoServer


def main() -> None:
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0)
    # The output is for the test alone.
    with contextlib.redirect_stdout(sys.stderr):
        server.start()
    host, port = server.get_host_and_port()
    client = boto3.client(
        "s3",
        endpoint_url=f"http://{host}:{port}",
        region_name="us-east-1",
        aws_access_key_id="someone",
        aws_secret_access_key="secret",
    )
    client.create_bucket(Bucket="data")
    print(f"http://{host}:{port}", flush=True)
    for _ in sys.stdin:
        objects = client.list_objects_v2(Bucket="data").get("Contents", [])
        print(json.dumps([item["Key"] for item in objects]), flush=True)


main()

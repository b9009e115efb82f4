# Servers of other authors, for the tests in others.rs: prints where one listens, and then does what its lines say.
import contextlib
import json
import logging
import os
import socket
import socketserver
import struct
import subprocess
import sys
import threading


class Between(socketserver.StreamRequestHandler):
    """Stands between a client and a broker of the mock cluster.

    A broker that does not know the version of ApiVersions that it is asked for answers in the layout of version 0, and names the
    versions that it knows. The mock cluster answers in a layout of its own, which clients that begin with version 4 cannot read.
    """

    API_VERSIONS, UNSUPPORTED_VERSION, LAST_VERSION = 18, 35, 2

    def handle(self):
        with socket.create_connection(self.server.broker) as broker:
            answers = threading.Thread(target=self.pass_answers, args=[broker.makefile("rb")])
            answers.start()
            while request := read(self.rfile):
                key, version, number = struct.unpack(">hhi", request[:8])
                if key == self.API_VERSIONS and version > self.LAST_VERSION:
                    answer = (number, self.UNSUPPORTED_VERSION, 1, key, 0, self.LAST_VERSION)
                    write(self.wfile, struct.pack(">ihihhh", *answer))
                else:
                    write(broker.makefile("wb"), request)
            broker.shutdown(socket.SHUT_RDWR)
            answers.join()

    def pass_answers(self, answers):
        # Clients go on to the address that the broker names as its own.
        with contextlib.suppress(OSError):
            while answer := read(answers):
                write(self.wfile, answer.replace(address(self.server.broker), address(self.server.server_address)))


def address(of):
    return of[0].encode() + struct.pack(">i", of[1])


def read(stream):
    size = stream.read(4)
    return stream.read(*struct.unpack(">i", size)) if len(size) == 4 else b""


def write(stream, message):
    stream.write(struct.pack(">i", len(message)) + message)
    stream.flush()


def kafka():
    from confluent_kafka import Producer

    # The mock cluster of librdkafka lives as long as this client.
    producer = Producer({"test.mock.num.brokers": 1, "log_level": 0})
    broker = next(iter(producer.list_topics(timeout=20).brokers.values()))
    servers = f"{broker.host}:{broker.port}"
    between = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Between)
    between.daemon_threads = True
    between.broker = (broker.host, broker.port)
    threading.Thread(target=between.serve_forever, daemon=True).start()
    print("{}:{}".format(*between.server_address), flush=True)
    obey(producer, servers, create=lambda topic: None)


def tansu():
    from confluent_kafka import Producer
    from confluent_kafka.admin import AdminClient, NewTopic

    with socket.create_server(("127.0.0.1", 0)) as free:
        servers = "{}:{}".format(*free.getsockname())
    flags = [f"--listener-url=tcp://{servers}", f"--advertised-listener-url=tcp://{servers}", "--storage-engine=memory://tansu/"]
    broker = subprocess.Popen([os.environ["PROFFER_TANSU"], "broker", *flags], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    try:
        options = {"bootstrap.servers": servers, "log_level": 0}
        admin = AdminClient(options)
        admin.list_topics(timeout=60)
        print(servers, flush=True)
        # As the end of a partition Tansu names the second offset of its last batch, so each batch has one record.
        producer = Producer({**options, "batch.num.messages": 1})
        obey(producer, servers, create=lambda topic: admin.create_topics([NewTopic(topic, 4, 1)])[topic].result())
    finally:
        broker.kill()


def obey(producer, servers, create):
    """Writes and reads topics with librdkafka."""
    from confluent_kafka import Consumer

    for line in sys.stdin:
        order = json.loads(line)
        topic, rows = order["topic"], order.get("write")
        if rows is not None:
            create(topic)
            for row in rows:
                producer.produce(topic, json.dumps(row).encode(), key=str(row["id"]))
            print(producer.flush(20), flush=True)
            continue
        options = {
            "bootstrap.servers": servers,
            "group.id": "test",
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
            "log_level": 0,
        }
        consumer, found = Consumer(options), []
        consumer.subscribe([topic])
        while len(found) < order["read"]:
            message = consumer.poll(20)
            if message is None:
                break
            if not message.error():
                found.append(json.loads(message.value()))
        consumer.close()
        print(json.dumps(found), flush=True)


def s3():
    import boto3
    from moto.server import ThreadedMotoServer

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


{"kafka": kafka, "tansu": tansu, "s3": s3}[sys.argv[1]]()

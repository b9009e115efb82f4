"""The package `ingress`, with Debian's haproxy."""

import http.client
import json
import socket
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

from cluster import ROLE, TIMEOUT, wait_for
from load import Writer
from websockets.sync.client import connect

HTTP, HTTPS, HEALTH, OWN = 31980, 31981, 31982, 31990
NAME = "web.example.org"


def get(host, port, path="/", name=NAME, tls=None):
    """Returns the status and the body."""
    with closing(http.client.HTTPConnection(host, port, timeout=TIMEOUT)) as connection:
        connection.connect()
        if tls:
            connection.sock = tls.wrap_socket(connection.sock, server_hostname=name)
        connection.request("GET", path, headers={"Host": name, "X-Forwarded-Proto": "forged"})
        response = connection.getresponse()
        return response.status, response.read().decode()


def check(host, port, **arguments):
    status, body = get(host, port, **arguments)
    assert status == 200, body
    return body


def is_ready(host):
    with suppress(OSError):
        return get(host, HEALTH, "/ready")[0] == 200
    return False


def store_certificate(cluster, directory):
    """Stores a new certificate as a secret, and returns a client context that trusts only it."""
    key, certificate = directory / "key.pem", directory / "certificate.pem"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    names = ["-subj", f"/CN={NAME}", "-addext", f"subjectAltName=DNS:{NAME}"]
    subprocess.run([*request.split(), *names, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    cluster.run("secret", "put", f"{ROLE}/certificate", stdin=certificate.read_text() + key.read_text())
    return ssl.create_default_context(cafile=certificate)


def run_web(cluster, version):
    service = {
        "id": "web",
        "command": f"exec /usr/bin/python3 web.py {version}",
        "files": [{"path": "web.py", "source": str(Path(__file__).with_name("ingress_backend.py"))}],
        "instances": 2,
        "limits": {"cpus": 1},
        "ports": [{"name": "http"}],
        "labels": {"proxy.http.host": NAME, "proxy.http.listen": str(OWN)},
        "readiness": {"http": {"port": "http"}},
        "drain_seconds": 10,
        "update": {"min_ready_seconds": 0},
    }
    cluster.run("service", "run", "-", "--wait", TIMEOUT, stdin=json.dumps(service))


def test_ingress_fails_no_request_in_updates(start_cluster, tmp_path):
    cluster = start_cluster(agents=2)
    token = cluster.operator("access", "add", "ingress", "--grant", f"list={ROLE}")
    cluster.run("secret", "put", f"{ROLE}/token", stdin=token)
    tls = store_certificate(cluster, tmp_path)
    secrets = {"credential": f"{ROLE}/token", "certificate": f"{ROLE}/certificate"}
    printed = cluster.install("ingress", home="/usr", proffer=cluster.program, masters=cluster.masters, **secrets)
    instances = cluster.instances("ingress")
    hosts = [instance.host for instance in instances]
    assert len(set(hosts)) == 2
    assert all(f"{host}:{HTTPS}" in printed for host in hosts)

    run_web(cluster, "one")
    for host in hosts:
        wait_for("the route", lambda host=host: get(host, HTTP)[0] == 200)
        assert check(host, HTTP) == "one http"
        assert check(host, HTTPS, tls=tls) == "one https"
        assert check(host, OWN, name="any").startswith("one")
        assert get(host, HTTP, name="other.example.org")[0] == 503

    routes = [(host, port, tls if port == HTTPS else None) for host in hosts for port in (HTTP, HTTPS, OWN)]

    def request_directly(number):
        host, port, context = routes[number % len(routes)]
        check(host, port, tls=context)

    with Writer(request_directly, interval=0.02) as writer:
        writer.progress("install")
        run_web(cluster, "two")
        writer.progress("update of the service")
    assert writer.errors == []
    assert {check(host, HTTP) for host in hosts * 2} == {"two http"}

    with connect(f"wss://{NAME}/", sock=socket.create_connection((hosts[0], HTTPS)), ssl=tls) as websocket:
        other = {"id": "other", "command": "exec sleep 10000", "ports": [{"name": "a"}]}
        other["labels"] = {"proxy.a.listen": str(OWN + 1)}
        cluster.run("service", "run", "-", stdin=json.dumps(other))

        def has_reloaded():
            with socket.socket() as probe:
                return probe.connect_ex((hosts[0], OWN + 1)) == 0

        wait_for("a reload", has_reloaded)
        websocket.send("after a reload")
        assert websocket.recv(timeout=TIMEOUT) == "after a reload"
    assert cluster.instances("ingress") == instances

    # A new certificate updates the ingress itself. A client that follows /ready, as a load balancer does, sees no error.
    def request_balanced(number):
        ready = [host for host in hosts if is_ready(host)]
        check(ready[number % len(ready)], HTTP)

    # This request is open when the first instance gets its stop signal.
    stopped = threading.Event()

    def request_slowly():
        with socket.create_connection((hosts[0], HTTP)) as connection:
            connection.sendall(f"POST / HTTP/1.1\r\nHost: {NAME}\r\nContent-Length: 2\r\n\r\na".encode())
            stopped.wait(TIMEOUT)
            connection.sendall(b"b")
            response = http.client.HTTPResponse(connection)
            response.begin()
            return response.read()

    def refuses_connections():
        with socket.socket() as probe:
            return probe.connect_ex((hosts[0], HTTP)) != 0

    with Writer(request_balanced) as writer, ThreadPoolExecutor() as pool:
        slow = pool.submit(request_slowly)
        writer.progress("before the update of the ingress")
        tls = store_certificate(cluster, tmp_path)
        try:
            wait_for("the first instance to close its listeners", refuses_connections)
        finally:
            stopped.set()
        assert slow.result() == b"ab"
        for old in instances:
            cluster.wait_ready("ingress", 2, without=old.task)
        writer.progress("update of the ingress")
    assert writer.errors == []
    assert [check(host, HTTPS, tls=tls) for host in hosts] == ["two https"] * 2

    killed = cluster.instances("ingress")[0]
    cluster.kill_task(killed.task)
    cluster.wait_ready("ingress", 2, without=killed.task)
    assert check(killed.host, HTTP) == "two http"

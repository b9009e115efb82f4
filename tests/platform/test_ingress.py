"""The package `ingress`, with a stand-in image and with Debian's builds of HAProxy."""

import http.client
import json
import re
import shutil
import socket
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import pytest
from cluster import PACKAGES, ROLE, TIMEOUT, wait_for
from homes import home
from load import Writer
from peers import Certificate
from release import released_package
from stand_ins.ingress import STAND_IN
from websockets.sync.client import connect

HTTP, HTTPS, HEALTH, OWN = 31980, 31981, 31982, 31990
NAME = "web.example.org"
PAGE = "reference/packages/ingress.md"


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
    certificate = Certificate(directory, [NAME])
    cluster.run(
        "secret", "put", f"{ROLE}/certificate", stdin=certificate.path.read_text() + certificate.key.read_text()
    )
    return ssl.create_default_context(cafile=certificate.path)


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


def run_idle(cluster, name, **labels):
    """Runs a service that has routes, but does not answer."""
    service = {"id": name, "command": "exec sleep 10000", "ports": [{"name": "a"}]}
    service["labels"] = {f"proxy.a.{key}": str(value) for key, value in labels.items()}
    cluster.run("service", "run", "-", "--wait", TIMEOUT, stdin=json.dumps(service))


def is_open(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def required_options(cluster):
    """Stores a token. The ingress also needs `store_certificate`."""
    token = cluster.operator("access", "add", "ingress", "--grant", f"list={ROLE}")
    cluster.run("secret", "put", f"{ROLE}/token", stdin=token)
    secrets = {"credential": f"{ROLE}/token", "certificate": f"{ROLE}/certificate"}
    return secrets | {"proffer": shutil.copy(cluster.program, cluster.shared), "masters": cluster.masters}


def findings(cluster):
    command = [cluster.program, "status"]
    return subprocess.run(command, env=cluster.env, capture_output=True, text=True, check=False).stdout


def test_ingress_first_use(start_cluster):
    dev = start_cluster(agents=1, resources=None, images=[STAND_IN])
    # Only an administrator may create the token, as the user of `proffer dev` is.
    dev.env = dev.operator_env
    assert "200 OK" in dev.follow(PAGE, "", {"127.0.0.1:5050": dev.masters})


def test_ingress_fails_no_request_in_updates(start_site, tmp_path):
    cluster = start_site(agents=2, images=[STAND_IN])
    tls = store_certificate(cluster, tmp_path)
    printed = cluster.install("ingress", metrics=True, **required_options(cluster))
    instances = cluster.instances("ingress")
    hosts = [instance.host for instance in instances]
    assert len(set(hosts)) == 2
    assert all(f"{host}:{HTTPS}" in printed for host in hosts)

    run_web(cluster, "one")
    for host in hosts:
        wait_for("the route", lambda host=host: get(host, HTTP)[0] == 200)
        assert check(host, HTTP) == "one http"
        assert check(host, HTTPS, tls=tls) == "one https"
        assert check(host, OWN, name="any") == "one http"
        assert get(host, HTTP, name="other.example.org")[0] == 503
    assert "haproxy_backend_http_requests_total" in cluster.scrape("ingress", count=2)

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
        run_idle(cluster, "other", listen=OWN + 1)
        wait_for("a reload", lambda: is_open(hosts[0], OWN + 1))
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

    with Writer(request_balanced) as writer, ThreadPoolExecutor() as pool:
        slow = pool.submit(request_slowly)
        writer.progress("before the update of the ingress")
        tls = store_certificate(cluster, tmp_path)
        try:
            wait_for("the first instance to close its listeners", lambda: not is_open(hosts[0], HTTP))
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


def test_ingress_reports_what_haproxy_rejects(start_site, tmp_path):
    site = start_site(agents=1)
    [host] = site.hosts
    # No valid label is known to fail, so this HAProxy reads a further file, in which the name of a backend is taken.
    conflict, program = site.shared / "conflict.cfg", site.shared / "sbin/haproxy"
    conflict.write_text("backend bad_a\n")
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\nexec {home("haproxy")}/experimental/sbin/haproxy "$@" -f {conflict}\n')
    program.chmod(0o755)
    store_certificate(site, tmp_path)
    site.install("ingress", home=site.shared, **required_options(site))
    instances = site.instances("ingress")

    run_idle(site, "bad", listen=OWN + 1)
    wait_for("the finding", lambda: re.search(r"bad: ignoring.*'bad_a' has the same name", findings(site)))
    run_web(site, "one")
    wait_for("the route of another service", lambda: get(host, HTTP)[0] == 200)
    assert not is_open(host, OWN + 1)
    run_idle(site, "bad")
    wait_for("the finding to clear", lambda: "ingress" not in findings(site))

    conflict.write_text("backend extra\n    misspelt\n")
    run_idle(site, "good", listen=OWN + 2)
    wait_for("the finding", lambda: "unknown keyword 'misspelt'" in findings(site))
    assert (is_ready(host), check(host, HTTP), site.instances("ingress")) == (True, "one http", instances)
    conflict.write_text("")
    wait_for("the route", lambda: is_open(host, OWN + 2))
    wait_for("the finding to clear", lambda: "ingress" not in findings(site))

    with pytest.raises(RuntimeError, match="rolled back|reverted"):
        site.upgrade("ingress", settings={"timeout": "soon"})
    site.wait_ready("ingress", 1)
    assert "unexpected character 's' in 'timeout client'" in site.run("service", "show", "ingress")

    site.run("secret", "put", f"{ROLE}/certificate", stdin="no certificate")
    wait_for("the finding", lambda: "certificate.pem" in findings(site))
    tls = store_certificate(site, tmp_path)
    wait_for("the ingress", lambda: is_ready(host))
    assert check(host, HTTPS, tls=tls) == "one https"
    wait_for("the finding to clear", lambda: "certificate.pem" not in findings(site))


def test_ingress_works_with_each_version_of_haproxy(start_site, tmp_path):
    site = start_site(agents=1)
    [host] = site.hosts
    tls = store_certificate(site, tmp_path)
    released = released_package(site, "ingress")
    site.install(released, home="/usr", drain_seconds=0, **required_options(site))
    run_web(site, "one")
    run_idle(site, "raw", listen=f"0.0.0.0:{OWN + 1}", mode="tcp")
    run_idle(site, "unlabelled")
    pem = site.shared / "both.pem"
    pem.write_text((tmp_path / "certificate.pem").read_text() + (tmp_path / "key.pem").read_text())
    times = {"connect_timeout": "1s", "timeout": "30s", "tunnel_timeout": "2h", "check": "5s"}
    parameter_sets = [
        {},
        times | {"https": f"*:443 ssl crt {pem}", "keepalive": "on", "maxconn": 100, "stats_socket": "/run/admin"},
        {"http": "off", "check": "off", "idle_close": "off", "unlabelled": "off", "trusted_proxies": "10.0.0.0/8,::1"},
    ]
    rendered = site.shared / "haproxy.cfg"

    versions = []
    for directory in [Path("/usr"), *(home("haproxy") / suite for suite in ("trixie", "sid", "experimental"))]:
        program = directory / "sbin/haproxy"
        versions.append(subprocess.check_output([program, "-v"], text=True).split()[2])
        for parameters in parameter_sets:
            flags = [f"--set={name}={value}" for name, value in parameters.items()]
            rendered.write_text(site.run("service", "render", "--template=haproxy", "--out=-", *flags))
            # With -dW a warning is an error.
            subprocess.run([program, "-c", "-dW", "-f", rendered], user="nobody", check=True)

        site.upgrade("ingress", "--from", PACKAGES / "ingress", home=directory, metrics=True, settings=times)
        run_idle(site, "raw", listen=OWN + 1 + len(versions), mode="tcp")
        wait_for("a reload", lambda: is_open(host, OWN + 1 + len(versions)))
        answers = [check(host, HTTP), check(host, HTTPS, tls=tls), check(host, OWN)]
        assert answers == ["one http", "one https", "one http"]
        assert 'proxy="web_http"' in check(host, site.instances("ingress")[0].ports["metrics"], path="/metrics")
        log = site.run("service", "exec", "ingress", "--", "cat", "stderr")
        assert not re.findall(r"\[(?:WARNING|ALERT)\].*(?:config|parsing).*", log)
    print("HAProxy versions:", *versions)
    assert len(set(versions)) == 4

    with pytest.raises(RuntimeError, match="accepted: IP addresses"):
        site.upgrade("ingress", trusted_proxies=["balancer"])
    site.follow(PAGE, "Behind a load balancer", {"10.0.0.5": site.network.client})
    assert [check(host, HTTP), check(host, OWN)] == ["one forged"] * 2

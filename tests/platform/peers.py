"""Servers of other authors beside a cluster, each on a host of its own."""

import json
import os
import shutil
import socket
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from cluster import ROOT, TIMEOUT, wait_for
from images import StandIn
from network import Network

SEAWEEDFS = Path(os.environ.get("PROFFER_SEAWEEDFS", ROOT / "target/seaweedfs/bin/weed"))

STARTS_MAX = 3


class Certificate:
    """A self-signed certificate for some host names."""

    def __init__(self, directory: Path, names: Sequence[str]) -> None:
        self.path = directory / "certificate.pem"
        self.key = directory / "key.pem"
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        subject = ["-subj", f"/CN={names[0]}", "-addext", "subjectAltName=" + ",".join(f"DNS:{name}" for name in names)]
        files = ["-keyout", str(self.key), "-out", str(self.path)]
        subprocess.run([*request.split(), *subject, *files], check=True, capture_output=True)


class Registry:
    """Debian's docker-registry, with TLS and one login."""

    user = "deploy"
    password = "password-of-deploy"
    _password_bcrypt = "$2b$04$zqqhzFxN7z4T8QO/689.sOdIQPfXZ7F8DarL2LOvJh6CbviaAQ0sG"

    def __init__(self, network: Network, directory: Path, certificate: Certificate) -> None:
        directory.mkdir()
        host = network.add()
        self.address = f"{host}:5000"
        self._directory = directory
        self._env = {"PATH": os.environ["PATH"], "SSL_CERT_FILE": str(certificate.path)}
        (directory / "htpasswd").write_text(f"{self.user}:{self._password_bcrypt}\n")
        configuration = {
            "version": "0.1",
            "storage": {"filesystem": {"rootdirectory": directory / "data"}},
            "http": {"addr": ":5000", "tls": {"certificate": certificate.path, "key": certificate.key}},
            "auth": {"htpasswd": {"realm": "test", "path": directory / "htpasswd"}},
        }
        (directory / "config.yml").write_text(json.dumps(configuration, default=str))
        network.start(host, directory / "log", self._env, "docker-registry", "serve", directory / "config.yml")

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex((host, 5000)) == 0

        wait_for("the registry", listens, timeout=60)

    def push(self, image: StandIn) -> None:
        image.add_to(self._directory)
        # The link's own name has a colon, at which skopeo would split it.
        archive = (self._directory / f"{image.reference}.tar").resolve()
        places = [f"docker-archive:{archive}", f"docker://{self.address}/{image.reference}"]
        login = f"--dest-creds={self.user}:{self.password}"
        subprocess.run(["skopeo", "copy", "--quiet", login, *places], env=self._env, check=True)


class S3:
    """SeaweedFS with one bucket. It checks the signatures of requests."""

    bucket = "backups"
    url = f"s3://{bucket}"
    access_key = "someone"
    secret_key = "secret-of-someone"

    def __init__(self, network: Network, directory: Path, certificate: Certificate | None = None) -> None:
        directory.mkdir()
        host = network.add()
        self.endpoint = f"http://{network.address(host)}:8333"
        credentials = [{"accessKey": self.access_key, "secretKey": self.secret_key}]
        identity = {"name": "someone", "credentials": credentials, "actions": ["Admin"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        flags = {
            "ip": network.address(host),
            "dir": directory,
            "master.telemetry": "false",
            "master.peers": "none",
            "master.volumeSizeLimitMB": 256,
            "volume.max": 100,
            "volume.minFreeSpace": 0,
            "filer.localSocket": directory / "filer.sock",
            "s3.localSocket": directory / "s3.sock",
            "s3.config": directory / "s3.json",
            "s3.port.iceberg": 0,
        }
        self._connection = {"AWS_ENDPOINT": self.endpoint, "AWS_ALLOW_HTTP": "true"}
        if certificate:
            flags["s3.port.https"] = 8443
            flags["s3.cert.file"] = shutil.copy(certificate.path, directory)
            flags["s3.key.file"] = shutil.copy(certificate.key, directory)
            self._connection = {"AWS_ENDPOINT": f"https://{host}:8443", "AWS_CA_BUNDLE": str(certificate.path)}
        words = [f"-logdir={directory}", "server", "-s3", *(f"-{name}={value}" for name, value in flags.items())]
        # Its parts connect through sockets with fixed names in /tmp, which concurrent tests must not share.
        with_own_tmp = ["sh", "-c", 'cd "${0%/*}" && mount -t tmpfs tmp /tmp && exec "./${0##*/}" "$@"']
        log = directory / "log"
        # Its parts start together, and on a busy machine one may give up on another.
        for _ in range(STARTS_MAX):
            server = network.start(host, log, {"PATH": os.environ["PATH"]}, *with_own_tmp, SEAWEEDFS, *words)
            with suppress(TimeoutError):
                wait_for("the first object", self._accepts_objects, timeout=TIMEOUT / STARTS_MAX)
                return
            server.kill()
            server.wait()
        raise TimeoutError(f"the S3 server did not start:\n{log.read_text()[-4000:]}")

    def _accepts_objects(self) -> bool:
        # This fails if the bucket exists.
        self._put(self.bucket)
        return self._put(f"{self.bucket}/.probe", "--data", "x")

    @property
    def variables(self) -> dict[str, str]:
        keys = {"AWS_ACCESS_KEY_ID": self.access_key, "AWS_SECRET_ACCESS_KEY": self.secret_key}
        return keys | self._connection

    def _put(self, path: str, *flags: str) -> bool:
        login = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{self.access_key}:{self.secret_key}"]
        request = ["-X", "PUT", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", f"{self.endpoint}/{path}"]
        command = ["curl", "--fail", "--noproxy", "*", "--max-time", "60", *login, *request, *flags]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0


class Prometheus:
    """Debian's Prometheus."""

    def __init__(self, network: Network, directory: Path, scrape_configs: str) -> None:
        host = network.add()
        self._url = f"http://{network.address(host)}:9090/api/v1"
        configuration = directory / "prometheus.yml"
        configuration.write_text("global: {scrape_interval: 15s, scrape_timeout: 15s}\n" + scrape_configs)
        flags = [f"--config.file={configuration}", f"--storage.tsdb.path={directory}/data"]
        self._process = network.start(host, directory / "log", {"PATH": os.environ["PATH"]}, "prometheus", *flags)

    def get(self, path: str, **parameters: str) -> Any:
        """Returns the data of a response of the API, or `None` while the server does not answer."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with suppress(OSError), opener.open(f"{self._url}/{path}?{urllib.parse.urlencode(parameters)}") as response:
            return json.load(response)["data"]
        return None

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()

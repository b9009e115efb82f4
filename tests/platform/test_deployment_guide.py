"""The guide "Deploy your application", with Debian's Miniflux in a private registry."""

import base64
import http.client
import json
import shutil
import ssl
from contextlib import closing
from datetime import UTC, datetime

import pytest
from cluster import wait_for
from homes import home
from images import StandIn
from load import Writer
from peers import S3, Certificate, Registry
from stand_ins import ingress, postgres

GUIDE = "guides/deploy-your-application.md"
NAME = "reader.example.org"
HTTPS_PORT = 31981
LOCATION = "s3://backups/postgres"
USER, PASSWORD = "anna", "password-of-anna"


def release(tag, **env):
    return StandIn(
        name=f"data/miniflux:{tag}",
        user="65534",
        env={"LISTEN_ADDR": "0.0.0.0:8080", **env},
        entrypoint=["/usr/bin/miniflux"],
        busybox=True,
        paths=lambda: {"/usr/bin/miniflux": home("miniflux") / "miniflux"},
    )


class Miniflux:
    """A client of the application's API, through the ingress of each host in turn."""

    def __init__(self, site, certificate):
        self._site = site
        self._tls = ssl.create_default_context(cafile=certificate.path)
        # Unlike `-create-admin`, this needs no terminal.
        login = ["CREATE_ADMIN=1", f"ADMIN_USERNAME={USER}", f"ADMIN_PASSWORD={PASSWORD}"]
        site.run("service", "exec", "miniflux.0", "--", "env", *login, "miniflux", "-run-cleanup-tasks")

    def _request(self, host, method, body=None):
        login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        with closing(http.client.HTTPConnection(host, HTTPS_PORT, timeout=30)) as connection:
            connection.connect()
            connection.sock = self._tls.wrap_socket(connection.sock, server_hostname=NAME)
            connection.request(method, "/v1/categories", body, {"Host": NAME, "Authorization": f"Basic {login}"})
            response = connection.getresponse()
            if response.status not in (200, 201):
                raise OSError(f"{response.status}: {response.read()}")
            return json.load(response)

    def write(self, number):
        hosts = list(self._site.hosts)
        self._request(hosts[number % len(hosts)], "POST", json.dumps({"title": f"write-{number}"}))

    def check(self, writer, step):
        writer.progress(step, writes=6)
        acknowledged = titles(writer)
        assert acknowledged <= wait_for("the categories", self._stored)

    def _stored(self):
        try:
            return {category["title"] for category in self._request(self._site.hosts[0], "GET")}
        except OSError:
            return None


def titles(writer):
    return {f"write-{number}" for number in list(writer.acknowledged)}


def await_archive(site, after):
    def is_archived():
        rows = site.json("package", "backups", LOCATION)
        return any(row["action"] == "archive" and datetime.fromisoformat(row["started"]) > after for row in rows)

    wait_for("a scheduled run of `archive`", is_archived, interval=3)


def follow_as_administrator(site, certificate):
    shutil.copy(certificate.path, site.workspace / "fullchain.pem")
    shutil.copy(certificate.key, site.workspace / "key.pem")
    site.options["ingress"] = {"proffer": shutil.copy(site.program, site.shared)}
    ordinary = site.env
    site.env = site.operator_env
    site.follow(GUIDE, "Once, as the administrator", {"n1:5050,n2:5050,n3:5050": site.masters})
    site.env = ordinary


def test_the_application_survives_a_bad_release_and_the_loss_of_its_primary(network, start_site, tmp_path, monkeypatch):
    for variable in ("no_proxy", "NO_PROXY"):
        monkeypatch.setenv(variable, "*")
    certificate = Certificate(tmp_path, [NAME, "x0", "x1"])
    registry = Registry(network, tmp_path / "registry", certificate)
    registry.push(release(1))
    registry.push(release(2, LOG_FORMAT="json"))
    # This one migrates, but its server does not start.
    registry.push(release(3, CERT_FILE="/missing.pem", KEY_FILE="/missing.pem"))

    site = start_site(images=[postgres.STAND_IN, ingress.STAND_IN], agent_flags=[f"--fetch-ca-file={certificate.path}"])
    site.options["postgres"] = {"mem": "256MiB"}
    site.use_s3(S3(network, site.directory / "s3", certificate))
    site.env |= dict.fromkeys(["SSL_CERT_FILE", "CURL_CA_BUNDLE"], str(certificate.path))
    site.env["REGISTRY_PASSWORD"] = registry.password
    follow_as_administrator(site, certificate)

    here = {"registry.example.org": registry.address}
    site.follow(GUIDE, "1. Store the secrets", here)
    # The migration is submitted before the database exists.
    site.follow(GUIDE, "2. Install PostgreSQL", {"--wait 600": ""})
    assert "(1 row)" in site.follow(GUIDE, "3. Run the migration", here)
    assert site.follow(GUIDE, "4. Start the application", here | {"::n1:": "::a1:"}).endswith("OK")
    with pytest.raises(RuntimeError, match="401|login"):
        site.run("run", "--image", f"{registry.address}/data/miniflux:1", "--", "-version")
    site.follow(GUIDE, "5. Schedule backups", {"--schedule": f"--proffer {site.program} --schedule"})

    scheduled_at = datetime.now(UTC)
    application = Miniflux(site, certificate)
    with Writer(application.write, interval=0.5) as writer:
        application.check(writer, "the first release")
        site.follow(GUIDE, "Release a new version")
        application.check(writer, "a good release")
        with pytest.raises(RuntimeError, match="rolled back") as failure:
            site.follow(GUIDE, "Release a new version", {"miniflux:2": "miniflux:3"})
        assert "/missing.pem" in str(failure.value)
        application.check(writer, "a bad release")
        assert writer.errors == []
        await_archive(site, after=scheduled_at)

        # No later step can edit or apply them.
        for name in ("migrate.yaml", "miniflux.yaml"):
            (site.workspace / name).unlink()
        site.lose_host(site.instances("postgres")[0].host)
        site.follow(GUIDE, "When the primary's machine is lost")
        application.check(writer, "the promotion")
        site.follow(GUIDE, "Replace the lost server")
        application.check(writer, "a new standby")
        site.follow(GUIDE, "Rotate the password")
        application.check(writer, "a new password")

    await_archive(site, after=datetime.now(UTC))
    assert titles(writer) <= set(site.follow(GUIDE, "Try a restore").split())

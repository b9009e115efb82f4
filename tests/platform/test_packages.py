"""`proffer package`, with packages of sleeping processes."""

import os
import signal
import subprocess
from subprocess import PIPE

import pytest
from cluster import ROLE, TIMEOUT, wait_for

MANIFEST = """
name: pair
description: Two services
options:
  count: {type: integer, default: 1, min: 0}
  text: {type: string, default: plain}
  helper: {type: boolean, default: true}
  command: {type: string, default: exec sleep 10000}
connect: |
  ${{ address(name, "a") }}
"""

SERVICES = """
id: ${{ name }}
instances: ${{ count }}
command: ${{ command }}
env: {TEXT: ${{ text }}}
ports: [{name: a}]
volumes: [{persistent: {size: 32}, path: data}]
persistence: {scale_down: delete}
readiness: {command: test ! -e broken, delay_seconds: 1}
update: {min_ready_seconds: 0}
{% if helper %}
---
id: ${{ name }}-helper
command: exec sleep 10000
{% endif %}
"""


@pytest.mark.short
def test_life_cycle_of_a_package(start_cluster, tmp_path):
    cluster = start_cluster(agents=1)
    (tmp_path / "package.yaml").write_text(MANIFEST)
    (tmp_path / "pair.yaml").write_text(SERVICES)

    def services():
        return [row["id"] for row in cluster.json("service", "ls")]

    def state():
        return cluster.json("package", "show", "pair")["state"]

    def execute(line):
        return cluster.run("service", "exec", "pair.0", "--", "sh", "-c", line)

    def fails(message, *args):
        with pytest.raises(RuntimeError, match=message):
            cluster.run("package", *args)

    fails("did you mean `count`", "install", tmp_path, "--set=cuont=1")
    fails("did you mean `postgres`", "install", "postgers")
    fails("is not installed", "upgrade", "pair")
    assert "pair-helper is new" in cluster.run("package", "install", tmp_path, "--dry-run")
    cluster.run("service", "plan", "-", stdin=cluster.run("package", "install", tmp_path, "--print"))

    cluster.run("service", "run", "-", stdin="{id: pair-helper, command: exec sleep 10000}")
    fails("`pair-helper` exists and is not part of `pair`", "install", tmp_path)
    assert services() == ["pair-helper"]
    cluster.run("service", "stop", "pair-helper")

    text = """a: 'b' "c" #d, {e} \\n $HOME"""
    printed = cluster.install(tmp_path, text=text)
    assert printed.splitlines()[-1:] == cluster.addresses("pair", "a")
    assert execute("printenv TEXT; echo kept > data/file") == text + "\n"
    [row] = (row for row in cluster.json("package", "ls") if row["name"])
    assert (row["package"], row["state"], row["ready"], row["role"]) == ("pair", "ready", 2, ROLE)
    fails("already installed", "install", tmp_path)

    # The state after an install that reached only the first service.
    cluster.run("service", "stop", "pair-helper")
    assert state() == "incomplete"
    [first] = cluster.instances("pair")
    cluster.install(tmp_path, text=text)
    assert state() == "ready"

    # Another team's service claims to be part of the installation.
    foreign = "{id: pair-x, role: web, command: exec sleep 10000, labels: {proffer/installation: pair}}"
    with pytest.raises(RuntimeError, match="an installation in another role"):
        cluster.run("service", "run", "-", stdin=foreign, env=cluster.operator_env)

    [helper] = cluster.instances("pair-helper")
    cluster.upgrade("pair", count=2)
    assert (cluster.instances("pair")[0], cluster.instances("pair-helper")) == (first, [helper])
    assert len(cluster.json("package", "show", "pair")["addresses"]["pair"]["a"]) == 2

    cluster.run("service", "scale", "pair", 3)
    fails("scaled to 3 instances outside the package", "upgrade", "pair")
    (tmp_path / "pair.yaml").write_text(SERVICES.replace("env: {", "env: {NEW: added, "))
    cluster.upgrade("pair", count=3)
    assert cluster.instances("pair")[0] == first

    cluster.upgrade("pair", "--from", tmp_path, "--unset", "count", helper=False)
    wait_for("the helper to stop", lambda: services() == ["pair"])
    assert len(cluster.instances("pair")) == 1
    assert execute("printenv TEXT NEW") == text + "\nadded\n"

    assert "--set helper=false" in cluster.run("package", "remove", "pair", "--wait", TIMEOUT)
    assert services() == []
    fails("install it again", "remove", "pair", "--destroy-data")
    fails("stays installed", "install", tmp_path, "--set=command=touch broken; exec sleep 10000", "--wait=2")
    assert state() != "ready"
    cluster.upgrade("pair", "--unset", "command")
    assert execute("cat data/file") == "kept\n"

    cluster.run("package", "remove", "pair", "--destroy-data", "--wait", TIMEOUT)
    wait_for("the volumes to be destroyed", lambda: not cluster.json("volumes", "ls"))


STORE_MANIFEST = """
name: store
description: Files on volumes
options:
  count: {type: integer, default: 2}
  word: {type: string, default: first}
  tls: {type: boolean, default: false}
  key_size: {type: integer, default: 256}
connect: |
  {% if revealed %}
  password=${{ generated(name, "password") }}
  {% if tls %}
  ca=${{ ca_file }}${{ write_ca(generated(name, "tls")) }}
  {% endif %}
  {% endif %}
  servers=${{ address(name, "data") }}
actions:
  backup:
    description: saves the files
    backup: write
    parameters:
      then: {type: string, default: "true", description: a command after each archive}
    steps: |
      - {service: ${{ name }}, instance: all, command: touch frozen; echo $INSTANCE_INDEX, output: MEMBERS}
      - {service: ${{ name }}, instance: all, command: 'tar c data && ${{ then }}', save: 'data-{index}.tar'}
      - {service: ${{ name }}, instance: reachable, command: rm frozen, always: true}
  log:
    description: prints the backups that it sees
    backup: write
    steps: |
      - {service: ${{ name }}, command: echo ${{ backups | map(attribute="action") | join(" ") }}}
      - {service: ${{ name }}, command: date, save: log}
  restore:
    description: loads the files
    backup: read
    steps: |
      - {service: ${{ name }}, instance: 0, command: echo ${{ backup.outputs.MEMBERS | shell }} ${{ backups | length }}}
      - {service: ${{ name }}, instance: all, command: tar x --strip-components=1 -C data, load: 'data-{index}.tar'}
  shell:
    description: runs a command
    parameters:
      line: {type: string}
      where: {type: string, default: ready}
    steps: |
      - {service: ${{ name }}, instance: ${{ where }}, command: ${{ line }}}
  rotate:
    description: has the other kinds of steps
    steps: |
      - {service: ${{ name }}, command: echo 1, output: INDEX}
      - {service: ${{ name }}, command: 'true', output: NOTHING}
      - {service: ${{ name }}, command: exit 9, when: NOTHING}
      - {set: {word: $INDEX}, when: INDEX}
      - {wait: ${{ name }}}
      {% for step in [{"kill": name ~ ".$INDEX"}, {"kill": name}, {"restart": name ~ ".1"}, {"restart": name}] %}
      - {service: ${{ name }}, instance: all, command: echo "tasks $MESOS_TASK_ID"}
      - ${{ step }}
      {% endfor %}
      - {wait: ${{ name }}.$INDEX}
      - {service: ${{ name }}, instance: all, command: echo "tasks $MESOS_TASK_ID"}
      - {service: ${{ name }}, instance: $INDEX, command: echo "$INSTANCE has $WORD and $INDEX"}
  break:
    description: makes an update that the scheduler reverts
    steps: |
      - {set: {word: broken}}
      - {wait: ${{ name }}}
"""

STORE_SERVICE = """
id: ${{ name }}
instances: ${{ count }}
command: test $WORD != broken && exec sleep 10000
env: {WORD: '${{ word }}'{% if tls %}, KEY_SIZE: '${{ key_size }}'{% endif %}}
generated: {password: password{% if tls %}, tls: certificate{% endif %}}
constraints: [[hostname, UNIQUE]]
ports: [{name: data}]
volumes: [{persistent: {size: 64}, path: data}]
readiness: {command: test $WORD != broken, interval_seconds: 0.2}
update: {min_ready_seconds: 0, minimum_healthy: 0, progress_deadline_seconds: ${{ 1 if word == "broken" else 600 }}}
backoff: {initial_ms: 100, max_ms: 200}
"""


@pytest.fixture
def store(tmp_path):
    """The directory of a package with actions."""
    directory = tmp_path / "store"
    directory.mkdir()
    (directory / "package.yaml").write_text(STORE_MANIFEST)
    (directory / "store.yaml").write_text(STORE_SERVICE)
    return directory


def start(site, *args, env=None):
    """Starts `proffer package ARGS`."""
    words = [site.program, "package", *map(str, args)]
    return subprocess.Popen(words, env=env or site.env, cwd=site.workspace, stdout=PIPE, stderr=PIPE, text=True)


def finish(process, code, message=""):
    """Checks the exit code and the messages of a command, and returns its output."""
    try:
        stdout, stderr = process.communicate(timeout=TIMEOUT)
    finally:
        process.kill()
    assert (process.returncode, message in stderr) == (code, True), stdout + stderr
    return stdout


def shell(site, name, line, where="all"):
    return site.run("package", "run", name, "shell", f"--set=line={line}", f"--set=where={where}")


def backup_ids(site, location):
    return [row["id"] for row in site.json("package", "backups", location)]


def has_mark(site):
    return shell(site, "store", "ls mark || true", where=0).strip() == "mark"


@pytest.mark.short
def test_steps_overrides_and_permissions(start_site, store):
    site = start_site(agents=2)

    def fails(code, message, *args, env=None):
        return finish(start(site, *args, env=env), code, message)

    def token(name, *rights):
        grants = (f"--grant={right}={ROLE}" for right in rights)
        return site.env | {"PROFFER_CREDENTIAL": site.operator("access", "add", name, *grants).strip()}

    fails(2, "`key_size` has no effect", "install", store, "--set=key_size=384")
    fails(2, "matches no service or port of store (ports: data)", "install", store, "--set=allow.http=web")
    fails(2, "--set secrets.NAME=ROLE/SECRET", "install", store, "--set=word={{secret.data/key}}")
    site.run("secret", "put", "data/key", stdin="hidden")
    overrides = {
        "rack": "rack",
        "store:env.A": "it's",
        "secrets.KEY": "data/key",
        "secret_files.key.txt": "data/key",
        "ports.more": "0",
        "volumes.shared": f"{site.shared}:rw",
    }
    (store / "package.yaml").write_text(STORE_MANIFEST.partition("actions:")[0])
    site.install(store, **overrides)
    fails(4, "`proffer package upgrade store --from PACKAGE`", "run", "store", "backup")
    fails(5, "may not use the secret `web/key`", "upgrade", "store", "--set=secrets.X=web/key")
    fails(5, "`proffer secret put data/other`", "upgrade", "store", "--set=secret_files.x=data/other", "--dry-run")
    (store / "package.yaml").write_text(STORE_MANIFEST)
    site.upgrade("store", "--from", store)
    assert site.json("package", "show", "store")["overrides"] == overrides
    shown = site.run("package", "show", "store")
    assert all(text in shown for text in ["override rack=rack", "action backup --to LOCATION", "--set line=(required)"])
    line = "echo $A $KEY $(cat key.txt) $PORT_MORE; touch shared/$INSTANCE"
    assert shell(site, "store", line) == "".join(
        f"it's hidden hidden {instance.ports['more']}\n" for instance in site.instances("store")
    )
    assert sorted(path.name for path in site.shared.iterdir()) == ["store.0", "store.1"]

    fails(4, "did you mean `backup`", "run", "store", "bakcup")
    fails(2, "add --to DIRECTORY", "run", "store", "backup")
    fails(2, "parameter `line` is required", "run", "store", "shell")
    assert fails(7, "why\n", "run", "store", "shell", "--set=line=printf 'a\\033'; echo why >&2; exit 7") == "a\033"

    reader, operator = token("reader", "read"), token("operator", "read", "exec")
    fails(5, "needs the permission `exec`", "run", "store", "shell", "--set=line=true", env=reader)
    fails(5, "needs the permission `run`", "run", "store", "rotate", env=operator)
    assert site.run("package", "run", "store", "shell", "--set=line=echo $WORD", env=operator) == "first\n"

    printed = site.run("package", "run", "store", "rotate").splitlines()
    tasks = [line for line in printed if line.startswith("tasks ")]
    replaced = [old != new for old, new in zip(tasks, tasks[2:], strict=False)]
    assert replaced == [False, True, True, True] * 2
    assert printed[-1] == "store.1 has 1 and 1"
    fails(1, "was rolled back", "run", "store", "break")

    password = site.run("service", "generated", "store", "password").strip()
    assert site.run("package", "connect", "store").startswith(f"password={password}\nservers=")
    assert password not in shown
    fails(5, "reader may not run the role", "connect", "store", env=reader)
    fails(2, "leave out --ca-file", "connect", "store", "--ca-file=ca.pem")
    site.upgrade("store", "--unset=store:env.A", tls=True, key_size=384)
    assert shell(site, "store", "echo $A$KEY_SIZE", where="ready") == "384\n"
    fails(5, "add --ca-file PATH", "connect", "store")
    assert f"ca={site.workspace}/ca.pem\n" in finish(start(site, "connect", "store", "--ca-file=ca.pem"), 0)
    assert (site.workspace / "ca.pem").read_text().strip() == site.run("service", "generated", "store", "tls").strip()


@pytest.mark.short
def test_backups_in_a_directory(start_site, store):
    site = start_site(agents=2)
    location = site.workspace / "backups"

    def fails(code, message, *args):
        return finish(start(site, "run", *args), code, message)

    site.install(store)
    shell(site, "store", "head -c 3000000 /dev/urandom > data/file")
    sums = shell(site, "store", "sha256sum data/file")
    fails(4, "failed to list the backups", "store", "restore", "--from=backups")
    site.follow("reference/packages/actions.md", "", {"postgres": "store"})
    [first] = backup_ids(site, location)
    assert {path.stat().st_mode & 0o077 for path in [location, *location.rglob("*")]} == {0}

    # A failure and an interrupt both run the last step, delete their files, and expire nothing.
    fails(
        6,
        "store.1: the command exited",
        "store",
        "backup",
        "--to=backups",
        "--keep=1",
        "--set=then=(exit $((6 * INSTANCE_INDEX)))",
    )
    hanging = ["run", "store", "backup", "--to=backups", "--set=then=touch mark && sleep 10000"]
    process = start(site, *hanging)
    wait_for("the step", lambda: has_mark(site))
    restore = start(site, "run", "store", "restore", "--from=backups")
    assert restore.stderr.readline() == "waiting, because `backup` of `store` is running\n"
    process.send_signal(signal.SIGINT)
    finish(process, 130, "no backup was written")
    assert finish(restore, 0) == "0\n1 1\n"
    assert shell(site, "store", "rm -f mark; ls frozen || true") == ""
    assert [path.name for path in location.iterdir()] == [first]

    process = start(site, *hanging)
    wait_for("the step", lambda: has_mark(site))
    process.kill()
    finish(process, -signal.SIGKILL)
    [partial] = (path for path in location.iterdir() if path.name != first)
    assert backup_ids(site, location) == [first]
    # The killed command's lock expires meanwhile.
    site.run("package", "run", "store", "backup", "--to", location)
    for path in partial.iterdir():
        os.utime(path, (0, 0))
    site.run("package", "run", "store", "backup", "--to", location, "--keep=2")
    second, third = backup_ids(site, location)
    assert sorted(path.name for path in location.iterdir()) == [second, third]

    restored = site.follow("reference/packages/actions.md", "Restore", {"postgres": str(store)})
    assert restored.endswith("0\n1 2\n")
    assert shell(site, "copy", "sha256sum data/file; rm data/file") == sums

    # Nothing runs if a file is damaged, also one that is loaded late.
    with (location / third / "data-1.tar").open("r+b") as file:
        file.write(b"damage")
    assert fails(1, "is damaged: data-1.tar", "copy", "restore", "--from=backups") == ""
    (location / third / "manifest.json").write_text("{")
    fails(5, f"has the later backup {third}", "copy", "restore", "--from=backups")
    site.run("package", "run", "copy", "backup", "--to", location, "--keep=1")
    fails(0, "of `copy`, finished at", "copy", "restore", "--from=backups")
    fails(5, f"has the later backup {third}", "copy", "restore", "--from=backups", "--installation=store")
    assert site.run("package", "run", "copy", "restore", "--from", location, "--backup", second) == "0\n1 1\n"
    assert shell(site, "copy", "sha256sum data/file") == sums
    manifest = location / second / "manifest.json"
    manifest.write_text(manifest.read_text().replace('"package": "store"', '"package": "other"'))
    fails(5, "of the package other", "copy", "restore", "--from=backups", "--backup", second)

    seen = [site.run("package", "run", "copy", action, "--to", location) for action in ["log", "log", "backup", "log"]]
    assert seen == ["backup\n", "log\n", "", "log backup\n"]
    fails(2, "give --keep to the action `backup`", "copy", "log", "--to=backups", "--keep=1")

    # A new installation expires no backup of its predecessor.
    before = backup_ids(site, location)
    site.run("package", "remove", "copy", "--destroy-data", "--wait", TIMEOUT)
    site.install(store, "--name=copy")
    site.run("package", "run", "copy", "backup", "--to", location, "--keep=1")
    assert backup_ids(site, location)[:-1] == before
    predecessor = before[-2]
    fails(0, f"--installation {predecessor} selects it", "copy", "restore", "--from=backups")
    fails(0, f"up to the `log` {before[-1]}", "copy", "restore", "--from=backups", "--installation", predecessor)
    assert shell(site, "copy", "sha256sum data/file") == sums

    shell(site, "store", "rm mark", where=0)
    process = start(site, "run", "store", "backup", "--to=lost", "--set=then=touch mark && sleep 10000")
    wait_for("the step", lambda: has_mark(site))
    site.lose_host(site.instances("store")[0].host)
    finish(process, 3, "no backup was written")
    assert shell(site, "store", "echo $INSTANCE; ls frozen || true", where="reachable") == "store.1\n"
    assert shell(site, "store", "echo $INSTANCE", where="ready") == "store.1\n"
    assert backup_ids(site, site.workspace / "lost") == []


def test_schedules_and_a_restore_from_s3_on_another_cluster(start_site, store):
    site = start_site(agents=2)
    site.install(store, "--name=postgres")

    def backup(code, message, *args, env=None):
        finish(start(site, "run", "postgres", "backup", *args, env=env), code, message)

    def schedules():
        return [(row["action"], row["last_run"]) for row in site.json("package", "show", "postgres")["schedules"]]

    program = f"--proffer={site.program}"
    often = ["--schedule=*/5 * * * * *", "--credential=data/backup-token", program, "--attribute=hostname=a2"]
    issue = "access add data-backups --role data"
    backup(2, f"`proffer {issue} | proffer secret put data/backup-token`", "--to", site.shared, often[0])
    backup(2, "would be in the job's sandbox", "--to=backups", *often)
    site.run("secret", "put", "data/backup-token", stdin=site.operator(*issue.split()))
    backup(0, "tries it now", "--to", site.shared, "--keep=1", *often)
    wait_for("a backup in the directory", lambda: backup_ids(site, site.shared))
    backup(0, "replaced the schedule", "--to=/tmp", *often)
    wait_for("a run that may not mount its directory", lambda: schedules() == [("backup", "failed")])
    wait_for("the finding", lambda: "batch-failed" in status(site))
    site.run("job", "cancel", "postgres-backup")
    assert schedules() == []

    bucket = site.s3()
    location = f"{bucket.url}/postgres"
    # One archive needs several parts, and the other one request.
    shell(site, "postgres", "head -c $((INSTANCE_INDEX * 20000000 + 1)) /dev/urandom > data/file")
    sums = shell(site, "postgres", "sha256sum data/file")
    backup(1, "403", "--to", location, env=site.env | {"AWS_SECRET_ACCESS_KEY": "wrong"})
    backup(1, "no backup was written", "--to", location, "--set=then=test $INSTANCE_INDEX = 0")
    assert backup_ids(site, location) == []
    backup(2, "add --secret AWS_ACCESS_KEY_ID=", "--to", location, *often)
    backup(0, "is complete", "--to", location)
    [first] = backup_ids(site, location)
    site.follow("reference/packages/actions.md", "Schedules", {"--keep 7": f"--keep 1 {program}"})
    [second] = backup_ids(site, location)
    assert second > first
    assert schedules() == [("backup", "succeeded")]
    finish(start(site, "remove", "postgres"), 0, "`proffer job cancel postgres-backup` deletes it")

    other = start_site(agents=2)
    other.use_s3(bucket)
    other.install(store, "--name=postgres")
    other.run("package", "run", "postgres", "restore", "--from", location)
    assert shell(other, "postgres", "sha256sum data/file") == sums
    other.run("package", "run", "postgres", "backup", "--to", location, "--keep=1")
    assert len({row["cluster"] for row in other.json("package", "backups", location)}) == 2


def status(site):
    words = [site.program, "status", "-o", "json"]
    return subprocess.run(words, env=site.env, capture_output=True, text=True, check=False).stdout

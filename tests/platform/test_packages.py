"""`proffer package`, with a package of sleeping processes."""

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

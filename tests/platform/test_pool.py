"""`proffer pool`, through the Python client."""

import json
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from cluster import ROLE, ROOT, wait_for
from proffer import Ended, Error, Leave, Pool, PoolError, Running, Waiting

TIMEOUT = 90
SMALL = {"cpus": 0.1, "mem": 32}
SLEEP = ["sleep", "900"]


class Client(Pool):
    """A pool whose events can be awaited in any order."""

    def __init__(self, cluster, name="test", env=None, **options):
        super().__init__(name, environ=env or cluster.env, **options)
        self.unclaimed = []

    def expect(self, kind, id=None):
        while True:
            for event in self.unclaimed:
                if isinstance(event, kind) and (id is None or event.id == id):
                    self.unclaimed.remove(event)
                    return event
                assert id is None or not (isinstance(event, Ended) and event.id == id), event
            event = self.next_event(TIMEOUT)
            assert event, self.unclaimed
            self.unclaimed.append(event)

    def run(self, id, command=SLEEP, **options):
        self.start(id, command, **SMALL | options)
        return self.expect(Running, id)

    def rest(self):
        """Closes the pool, and returns the events that nobody has expected, except for `waiting`."""
        self.close()
        return [event for event in [*self.unclaimed, *self] if not isinstance(event, Waiting)]


def active_tasks(cluster):
    return {row["id"] for row in json.loads(cluster.operator("tasks", "-o", "json"))}


def has_framework(cluster, name="test"):
    return any(row["name"] == name for row in cluster.json("frameworks"))


def reasons(events):
    return {event.id: event.reason for event in events}


@pytest.mark.short
def test_workers_start_and_end(start_cluster):
    cluster = start_cluster(agents=2, resources="cpus:2;mem:1024;disk:1024", flags=["--", "--host-volumes=/var/tmp"])
    cluster.run("secret", "put", f"{ROLE}/password", stdin="hunter2")
    with Client(cluster) as pool:
        assert pool.recovered == []
        first = pool.run(
            "a b/ü",
            "trap 'exit 7' INT; echo $HOST $PORT_RPC $PLAIN $HIDDEN $(cat note); echo kept > out/file; sleep 900",
            ports=["rpc"],
            env={"PLAIN": "plain"},
            secrets={"HIDDEN": f"{ROLE}/password"},
            files={"note": "text"},
            volumes=[{"host": str(cluster.shared), "path": "out", "mode": "rw"}],
            disk=16,
            limits={"cpus": 1},
            stop_signal="INT",
        )
        wait_for("the worker's file", (cluster.shared / "file").exists, TIMEOUT)
        line = f"{first.host} {first.ports['rpc']} plain hunter2 text"
        wait_for("the worker's output", lambda: line in cluster.run("logs", first.task_id), TIMEOUT)
        pool.end(first.id)
        ended = pool.expect(Ended, first.id)
        assert (ended.reason, ended.exit_code) == ("requested", 7)

        for id, command, reason, code in [
            ("same", "true", "finished", 0),
            ("same", "exit 3", "failed", 3),
            ("missing", ["/no/such/program"], "failed", None),
            ("greedy", ["tail", "/dev/zero"], "out_of_memory", 137),
        ]:
            pool.start(id, command, **SMALL)
            ended = pool.expect(Ended, id)
            assert (ended.reason, ended.exit_code) == (reason, code), ended
        pool.unclaimed.clear()

        for host in [row["hostname"] for row in cluster.json("agents")]:
            assert pool.run(host, attributes={"hostname": host}).host == host
            cluster.run("kill", pool.run("victim").task_id)
            assert pool.expect(Ended, "victim").reason == "killed"

        pool.start("huge", SLEEP, cpus=64, mem=32)
        assert "waiting for resources" in pool.expect(Waiting, "huge").message
        pool.run("behind huge")
        pool.end("huge")
        assert pool.expect(Ended, "huge").reason == "requested"
        wait_for("suppressed offers", lambda: "SUPPRESS" in cluster.run("why", "test"), TIMEOUT)
        assert [event.reason for event in pool.rest()] == ["requested"] * 3
    wait_for("the teardown", lambda: not has_framework(cluster) and not active_tasks(cluster), TIMEOUT)

    environment = cluster.env | {"PYTHONPATH": str(ROOT / "sdk/python/src")}
    example = ROOT / "examples/pool/squares.py"
    output = subprocess.check_output([sys.executable, example], env=environment, text=True, timeout=TIMEOUT)
    assert sorted(output.splitlines()) == [f"{number} is done" for number in range(1, 6)]
    assert example.read_text().partition("\n\n")[2] in (ROOT / "docs/reference/frameworks/pool.md").read_text()

    program = (ROOT / "README.md").read_text().partition("```python")[2].partition("```")[0]
    output = subprocess.check_output([sys.executable, "-c", program], env=environment, text=True, timeout=TIMEOUT)
    assert output.count("reason='finished'") == 3, output


@pytest.mark.short
def test_invalid_requests_are_rejected(start_cluster):
    cluster = start_cluster(agents=1)
    with pytest.raises(PoolError, match="other"):
        Client(cluster, role="other")
    with pytest.raises(PoolError, match="failed to run"):
        Client(cluster, program=cluster.directory / "missing")

    with Client(cluster) as pool:
        for options, expected in [
            ({"cpus": 0}, "`cpus`"),
            ({"memory": 1}, "`memory` is an unknown field"),
            ({"secrets": {"X": "other/password"}}, "other"),
        ]:
            pool.start("bad", SLEEP, **SMALL | options)
            ended = pool.expect(Ended, "bad")
            assert ended.reason == "rejected" and expected in ended.message, ended
        pool.run("twice")
        pool.start("twice", SLEEP, **SMALL)
        assert "already exists" in pool.expect(Error).message
        with pytest.raises(ValueError, match="bytes"):
            pool.start("large", "x" * (1 << 20), **SMALL)

    pool = Client(cluster)
    pool.run("removed")
    cluster.operator("frameworks", "rm", "--yes", pool.framework_id)
    assert pool.expect(Ended, "removed").reason in ("lost", "killed")
    for call in [lambda: pool.next_event(TIMEOUT), lambda: pool.start("late", SLEEP, **SMALL), pool.close]:
        with pytest.raises(PoolError, match="removed"):
            call()

    lines = ["nonsense", "x" * (2 << 20), json.dumps({"type": "start", "id": "1", "argv": SLEEP, "cpus": 64, "mem": 1})]
    events = [json.loads(line) for line in cluster.run("pool", "--name=raw", stdin="\n".join(lines)).splitlines()]
    assert [event["type"] for event in events] == ["ready", "error", "error", "ended"]


@pytest.mark.short
def test_a_client_that_stops_reading_is_gone(start_cluster):
    cluster = start_cluster(agents=1)
    command = [cluster.program, "pool", "--name=test"]
    with subprocess.Popen(command, env=cluster.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as pool:
        start = json.dumps({"type": "start", "id": "1", "argv": SLEEP} | SMALL).encode()
        assert b"ready" in pool.stdout.readline()
        # Signals to the client's process group leave the decision to the client.
        pool.send_signal(signal.SIGINT)
        pool.send_signal(signal.SIGTERM)
        # The errors fill the pipe, which must not block the launch.
        pool.stdin.write(b"nonsense\n" * 2000 + start + b"\n")
        wait_for("the worker", lambda: active_tasks(cluster), TIMEOUT)
        pool.stdout.close()
        pool.wait(TIMEOUT)
    wait_for("the teardown", lambda: not has_framework(cluster) and not active_tasks(cluster), TIMEOUT)


@pytest.mark.short
def test_workers_survive_the_leading_master(start_cluster):
    cluster = start_cluster(agents=2, masters=3)
    with Client(cluster) as pool:
        old = pool.run("old")
        pool.run("ending")
        for number in range(5):
            pool.start(f"before-{number}", SLEEP, **SMALL)
        cluster.kill_leader()
        pool.end("ending")
        pool.start("after", SLEEP, **SMALL)
        ids = ["after", *(f"before-{number}" for number in range(5))]
        tasks = {old.task_id, *(pool.expect(Running, id).task_id for id in ids)}
        assert pool.expect(Ended, "ending").reason == "requested"
        wait_for("one task for each worker", lambda: active_tasks(cluster) == tasks, TIMEOUT)
        rest = pool.rest()
        assert len(rest) == 7 and reasons(rest) == dict.fromkeys(["old", *ids], "requested")


@pytest.mark.short
def test_workers_leave_for_drains_and_maintenance(start_cluster):
    cluster = start_cluster(agents=2)
    first, second = (row["hostname"] for row in cluster.json("agents"))
    with Client(cluster, drain_timeout=600) as pool, ThreadPoolExecutor() as threads:
        pool.run("polite", attributes={"hostname": first})
        pool.run("elsewhere", attributes={"hostname": second})
        drain = threads.submit(cluster.operator, "agents", "drain", first)
        leave = pool.expect(Leave, "polite")
        assert (leave.cause, leave.seconds) == ("drain", 600)
        assert not drain.done()
        pool.end("polite")
        assert pool.expect(Ended, "polite").reason == "requested"
        drain.result(TIMEOUT)
        cluster.operator("agents", "reactivate", first)

        pool.run("stubborn", attributes={"hostname": first})
        cluster.operator("agents", "drain", first, "--no-wait")
        pool.expect(Leave, "stubborn")
        cluster.operator("agents", "drain", first, "--grace", 8)
        assert pool.expect(Ended, "stubborn").reason == "drained"
        assert all(event.seconds <= 8 for event in pool.unclaimed if isinstance(event, Leave))
        pool.unclaimed.clear()
        cluster.operator("agents", "reactivate", first)

        before = time.time()
        cluster.operator("maintenance", "schedule", second, "--in", 300, "--for", 600)
        leave = pool.expect(Leave, "elsewhere")
        assert leave.cause == "maintenance" and before + 299 <= leave.deadline_ms / 1000 <= time.time() + 301
        assert {pool.run(f"new-{number}").host for number in range(3)} == {first}

        cluster.operator("agents", "gone", first)
        assert {pool.expect(Ended, f"new-{number}").reason for number in range(3)} == {"lost"}
        assert reasons(pool.rest()) == {"elsewhere": "requested"}


@pytest.mark.short
def test_preemption_names_the_latest_workers(start_cluster):
    cluster = start_cluster(agents=1, resources="cpus:4;mem:1024")
    cluster.operator("reserve", cluster.json("agents")[0]["hostname"], "--role", "web", "cpus:3;mem:992")
    token = cluster.operator("access", "add", "web", "--role", "web").strip()
    with Client(cluster, revocable=True) as pool:
        # All but the first need a regular offer for the port, and a revocable one for the rest.
        for id in ["regular", "oldest", "older", "latest"]:
            pool.run(id, cpus=1, ports=["rpc"])
        with Client(cluster, "owner", cluster.env | {"PROFFER_CREDENTIAL": token}) as owner:
            owner.start("first", SLEEP, cpus=1, mem=32)
            leave = pool.expect(Leave)
            assert (leave.id, leave.cause) == ("latest", "preemption") and leave.seconds <= 10
            pool.end("latest")
            pool.expect(Ended, "latest")
            owner.expect(Running, "first")

            owner.run("second", cpus=1)
            assert pool.expect(Leave).id == "older"
            assert pool.expect(Ended, "older").reason == "preempted"
        assert reasons(pool.rest()) == {"regular": "requested", "oldest": "requested"}


@pytest.mark.short
def test_the_next_pool_takes_over(start_cluster):
    cluster = start_cluster(agents=1)
    other_principal = cluster.env
    # The right `run` is enough: the pool needs neither `list` nor a state namespace.
    token = cluster.operator("access", "add", "runner", "--grant", f"run={ROLE}").strip()
    cluster.env = cluster.env | {"PROFFER_CREDENTIAL": token}
    with Client(cluster, recover=600) as first:
        kept = first.run("kept", ports=["rpc"])
        dying = first.run("dying")
    cluster.kill_task(dying.task_id)
    wait_for("the end of the killed task", lambda: active_tasks(cluster) == {kept.task_id}, TIMEOUT)

    with Client(cluster, env=other_principal, recover=5) as unrelated:
        assert unrelated.recovered == []
        unrelated.run("abandoned")

    second = Client(cluster, recover=600)
    assert (second.framework_id, second.recovered) == (first.framework_id, [kept])
    added = second.run("added")
    os.kill(second.pid, signal.SIGKILL)
    with pytest.raises(PoolError, match="status -9"):
        list(second)

    third = Client(cluster, recover=600)
    with Client(cluster, recover=600) as fourth:
        with pytest.raises(PoolError, match="taken over"):
            list(third)
        assert sorted(fourth.recovered, key=lambda worker: worker.id) == [added, kept]
        assert reasons(fourth.rest()) == {"kept": "requested", "added": "requested"}
    wait_for("the end of all tasks", lambda: not active_tasks(cluster), TIMEOUT)


def test_nothing_outlives_a_killed_pool_or_agent(start_cluster):
    cluster = start_cluster(agents=2)
    first, second = (row["hostname"] for row in cluster.json("agents"))
    with Client(cluster) as pool:
        with suppress(PoolError), Client(cluster, "killed") as killed:
            orphan = killed.run("orphan", attributes={"hostname": first})
            os.kill(killed.pid, signal.SIGKILL)
        pool.run("unreachable", attributes={"hostname": second})
        with cluster.agent_down(second):
            wait_for("the end of the orphan", lambda: orphan.task_id not in active_tasks(cluster), TIMEOUT)
            assert pool.expect(Ended, "unreachable").reason == "lost"
        assert pool.run("unreachable", attributes={"hostname": second}).host == second
        assert reasons(pool.rest()) == {"unreachable": "requested"}

"""The package `flink`, with a fixed number of TaskManagers and with the native resource manager."""

import json
import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path
from urllib.error import URLError
from urllib.request import urlopen

import pytest
from cluster import FAST_JVM, ROLE, TIMEOUT, wait_for
from homes import build, home

COUNT = 100_000


class Flink:
    """An installed package, and a job of `RunningSums` in it."""

    def __init__(self, cluster, **options):
        self.cluster = cluster
        self.throttle = cluster.shared / "throttle"
        self.output = cluster.shared / "output"
        self.job = ""
        cluster.install("zookeeper", home="/usr/share/java", servers=1, cpus=1, java_options=FAST_JVM)
        self.options = {"home": home("flink"), "storage": cluster.shared, "java_options": FAST_JVM} | options
        self.install()

    def install(self):
        self.connect(self.cluster.install("flink", **self.options))

    def connect(self, instructions):
        self.address = re.search(r"--jobmanager (\S+)", instructions)[1]

    def get(self, path):
        """Returns a response of the REST API, and retries while there is no leader."""

        def attempt():
            try:
                with urlopen(f"http://{self.address}/{path}", timeout=30) as response:
                    return json.load(response)
            except (URLError, ConnectionError, TimeoutError):
                return None

        return wait_for(path, attempt)

    def submit(self, directory):
        source = Path(__file__).parent / "flink/RunningSums.java"
        jar = directory / "job.jar"
        classpath = f"{home('flink')}/lib/*"
        subprocess.run(["javac", "-proc:none", "-cp", classpath, "-d", directory / "classes", source], check=True)
        subprocess.run(["jar", "cfe", jar, "RunningSums", "-C", directory / "classes", "."], check=True)
        self.throttle.touch()
        options = ["--detached", "--jobmanager", self.address, "-Dexecution.checkpointing.interval=2s", "-p", "2"]
        printed = subprocess.check_output(
            [home("flink") / "bin/flink", "run", *options, jar, str(COUNT), self.throttle, self.output],
            env=self.cluster.env | {"FLINK_LOG_DIR": str(directory), "JVM_ARGS": FAST_JVM},
            text=True,
            timeout=TIMEOUT,
        )
        self.job = "jobs/" + re.search(r"JobID (\w+)", printed)[1]
        wait_for("the first output", self.rows)

    def state(self):
        state = self.get(self.job)["state"]
        assert state not in ("FAILED", "CANCELED"), self.get(f"{self.job}/exceptions")
        return state

    def taskmanagers(self):
        return {row["id"] for row in self.get("taskmanagers")["taskmanagers"]}

    def rows(self):
        """Returns the committed output. The names of other files begin with a dot."""
        lines = (line for path in self.output.glob("*/part-*") for line in path.read_text().splitlines())
        return [tuple(map(int, line.split())) for line in lines]

    def recovers(self, failure):
        """Calls `failure`, and waits until the job has restored a checkpoint and committed further output."""

        def restored():
            assert self.state() != "FINISHED"
            latest = self.get(f"{self.job}/checkpoints")["latest"]
            return latest["restored"]["restore_timestamp"] if latest["restored"] else 0

        before = restored()
        failure()
        wait_for("a restored checkpoint", lambda: restored() > before)
        wait_for("the job to run", lambda: self.state() == "RUNNING")
        checkpoint = self.get(f"{self.job}/checkpoints")["counts"]["completed"]
        wait_for("checkpoints", lambda: self.get(f"{self.job}/checkpoints")["counts"]["completed"] > checkpoint)
        committed = len(self.rows())
        wait_for("further output", lambda: len(self.rows()) > committed)

    def kill_jobmanager(self):
        (old,) = self.cluster.instances("flink")
        self.cluster.kill_task(old.task)
        (new,) = self.cluster.wait_ready("flink", 1, without=old.task)
        assert (new.host, new.ports) == (old.host, old.ports)

    def finish(self):
        """Lets the job finish, and checks that its output and its state have each number exactly once."""
        self.throttle.unlink()
        wait_for("the job to finish", lambda: self.state() == "FINISHED")
        rows = self.rows()
        assert Counter(number for number, _ in rows) == Counter(range(1, COUNT + 1))
        for digit in range(10):
            total = max(running for number, running in rows if number % 10 == digit)
            assert total == sum(range(digit, COUNT + 1, 10))


@pytest.fixture
def cluster(start_cluster):
    # Each process needs one CPU, and so has an agent of its own.
    return start_cluster(agents=5, resources="cpus:1.5;mem:4096;disk:8192", flags=["--", "--host-volumes=/var/tmp"])


def test_package_refuses_options_that_cannot_work(cluster):
    with pytest.raises(RuntimeError, match="storage"):
        cluster.install("flink")
    for storage in ("checkpoints", "file:///srv/flink"):
        with pytest.raises(RuntimeError, match="storage must be an absolute path"):
            cluster.install("flink", storage=storage)
    with pytest.raises(RuntimeError, match="plugin needs the options masters and credential"):
        cluster.install("flink", storage=cluster.shared, plugin=cluster.shared / "proffer-flink.jar")


def test_job_survives_kills_a_drain_and_a_reinstallation(cluster, tmp_path):
    flink = Flink(cluster)
    assert flink.taskmanagers() == {instance.task for instance in cluster.instances("flink-taskmanager")}
    flink.submit(tmp_path)

    flink.recovers(lambda: cluster.kill_task(cluster.instances("flink-taskmanager")[0].task))
    flink.recovers(flink.kill_jobmanager)

    def drain_jobmanager():
        (old,) = cluster.instances("flink")
        with cluster.drained(old.host):
            (new,) = cluster.wait_ready("flink", 1, without=old.task)
        assert new.host != old.host
        flink.connect(cluster.run("package", "show", "flink"))

    def reinstall():
        cluster.run("package", "remove", "flink", "--wait", TIMEOUT)
        flink.install()

    flink.recovers(drain_jobmanager)
    flink.recovers(reinstall)
    flink.finish()

    # A TaskManager that does not see the JobManager's files must not accept work.
    (cluster.shared / "flink").rename(cluster.shared / "elsewhere")
    cluster.kill_task(cluster.instances("flink-taskmanager")[0].task)

    def refused():
        outputs = cluster.directory.glob("state/agent-*/work/**/stderr")
        return any("storage is not shared" in path.read_text() for path in outputs)

    wait_for("the TaskManager to refuse", refused)


def test_native_taskmanagers_follow_the_job(cluster, tmp_path):
    plugin = shutil.copy(build("frameworks/flink") / "proffer-flink.jar", cluster.directory)
    cluster.run("secret", "put", f"{ROLE}/flink", stdin=cluster.token)
    flink = Flink(
        cluster,
        plugin=plugin,
        masters=cluster.masters,
        credential=f"{ROLE}/flink",
        proffer=cluster.program,
        slots=2,
        # The failover timeout is longer than any wait, so that only the plug-in can remove the framework.
        settings={"resourcemanager.taskmanager-timeout": "10s", "proffer.failover-timeout": "1h"},
    )

    def workers():
        return [task for task in cluster.json("tasks") if "taskmanager-" in task["id"]]

    def worker():
        (task,) = wait_for("one TaskManager", lambda: len(tasks := workers()) == 1 and tasks)
        return task

    def frameworks():
        return [row["name"] for row in cluster.json("frameworks")]

    assert "flink" in frameworks()
    assert not workers()
    flink.submit(tmp_path)

    killed = worker()
    flink.recovers(lambda: cluster.kill_task(killed["id"]))
    survivor = worker()
    assert survivor["id"] != killed["id"]

    flink.recovers(flink.kill_jobmanager)
    assert worker()["id"] == survivor["id"]

    def logged(text):
        return text in cluster.run("service", "logs", "flink.0")

    def interrupt_zookeeper():
        cluster.run("service", "update", "zookeeper", "--set", "instances=0")
        wait_for("the loss of leadership", lambda: logged("Resource manager service is revoked leadership"))
        cluster.run("service", "update", "zookeeper", "--set", "instances=1")

    flink.recovers(interrupt_zookeeper)
    assert worker()["id"] == survivor["id"]

    agents = {row["id"]: row["hostname"] for row in cluster.json("agents")}
    host = agents[survivor["agent_id"]]
    flink.recovers(lambda: cluster.operator("maintenance", "schedule", host, "--in", 60, "--for", 3600))
    assert logged("stopped for maintenance")
    moved = worker()
    assert moved["agent_id"] != survivor["agent_id"]
    cluster.operator("maintenance", "unschedule", host)

    flink.recovers(lambda: cluster.upgrade("flink", settings={"taskmanager.memory.managed.fraction": "0.2"}))
    assert worker()["id"] != moved["id"]

    flink.finish()
    wait_for("the idle TaskManager to stop", lambda: not workers())

    cluster.run("package", "remove", "flink")
    wait_for("the framework to be removed", lambda: "flink" not in frameworks())

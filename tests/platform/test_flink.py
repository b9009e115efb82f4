"""The package `flink`, with a fixed number of TaskManagers and with the native resource manager."""

import json
import re
import shutil
import subprocess
from collections import Counter
from contextlib import suppress
from http.client import RemoteDisconnected
from pathlib import Path
from urllib.error import URLError
from urllib.request import ProxyHandler, build_opener

import pytest
import release
from cluster import FAST_JVM, ROLE, TIMEOUT, wait_for
from homes import home
from stand_ins.flink import STAND_IN

COUNT = 100_000
ZOOKEEPER = {"home": "/usr/share/java", "java_options": FAST_JVM}
# Without keys, the S3 client would ask EC2's metadata service.
NO_METADATA = {"env.AWS_EC2_METADATA_DISABLED": True}
OPENER = build_opener(ProxyHandler({}))


@pytest.fixture(scope="module")
def jar(tmp_path_factory):
    directory = tmp_path_factory.mktemp("flink")
    source = Path(__file__).parent / "flink/RunningSums.java"
    subprocess.run(["javac", "-proc:none", "-cp", f"{home('flink')}/lib/*", "-d", directory, source], check=True)
    classes = [path.name for path in directory.iterdir()]
    subprocess.run(["jar", "cfe", "job.jar", "RunningSums", *classes], cwd=directory, check=True)
    return directory / "job.jar"


class Flink:
    """An installed package, and a job of `RunningSums` in it."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.throttle = cluster.shared / "throttle"
        self.throttle.touch()
        self.output = cluster.shared / "output"
        self.arguments = f"{COUNT},{self.throttle},{self.output}"
        self.address = self.job = ""

    def connect(self):
        self.address = re.search(r"--jobmanager (\S+)", self.cluster.run("package", "show", "flink"))[1]

    def started(self, printed):
        self.connect()
        self.job = "jobs/" + re.search(r"job (\w+) is running", printed)[1]

    def get(self, path):
        """Returns a response of the REST API, and retries while there is no leader."""

        def attempt():
            try:
                with OPENER.open(f"http://{self.address}/{path}", timeout=30) as response:
                    return json.load(response)
            except (URLError, ConnectionError, TimeoutError):
                return None

        return wait_for(path, attempt)

    def submit(self, jar):
        """Submits the job with Flink's own client."""
        options = ["--detached", "--jobmanager", self.address, "-Dexecution.checkpointing.interval=2s", "-p", "2"]
        printed = subprocess.check_output(
            [home("flink") / "bin/flink", "run", *options, jar, *self.arguments.split(",")],
            env=self.cluster.env | {"FLINK_LOG_DIR": str(self.cluster.workspace), "JVM_ARGS": FAST_JVM},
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


def start_hosts(start_site, agents, images=()):
    """Returns a site with ZooKeeper and S3. Each process needs one CPU, and so has a host of its own."""
    site = start_site(
        agents=agents, resources="cpus:1.5;mem:4096;disk:8192;ports:[9249-9249,31000-31999]", images=images
    )
    site.install("zookeeper", **ZOOKEEPER, servers=1, cpus=1)
    return site, site.s3()


def mapped_files(task):
    """Returns the memory map of a TaskManager's JVM."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            words = (process / "cmdline").read_text(errors="replace").split("\0")
            if words[0] == "java" and f"-Dtaskmanager.resource-id={task}" in words:
                return (process / "maps").read_text()
    raise LookupError(f"task {task} has no JVM")


def extra_metrics(host):
    """Returns nothing if Flink closes the connection without a response."""
    with suppress(RemoteDisconnected), OPENER.open(f"http://{host}:9249/metrics", timeout=60) as response:
        return response.read()
    return b""


def assert_hidden(site, secret):
    """Checks the specifications, the command lines, and the files of the tasks."""
    assert secret not in site.run("package", "upgrade", "flink", "--print") + site.run("package", "show", "flink")
    for path in [*Path("/proc").glob("[0-9]*/cmdline"), *site.directory.glob("state/*/work/sandboxes/**/std*")]:
        with suppress(OSError):
            content = path.read_bytes()
            assert b"flink" not in content or secret.encode() not in content, path
    for task in site.json("tasks"):
        if "flink" in task["id"]:
            assert secret not in site.run("exec", task["id"], "--", "sh", "-c", 'cat "$MESOS_SANDBOX"/conf/*')


def test_package_refuses_options_that_cannot_work(start_cluster):
    cluster = start_cluster(agents=1)
    with pytest.raises(RuntimeError, match="storage"):
        cluster.install("flink")
    for options, message in [
        ({"storage": "checkpoints"}, "storage must be an absolute path"),
        ({"storage": "file:///srv/flink"}, "storage must be an absolute path"),
        ({"plugin": "/srv/proffer-flink.jar"}, "plugin needs the options masters and credential"),
        ({"s3_access_key": f"{ROLE}/key"}, "set both s3_access_key and s3_secret_key"),
        ({"settings": {"rest.port": 8081}}, "rest.port has no effect"),
        ({"settings": {"env.java.opts.all": "-Xss1m"}}, "set java_options"),
        ({"masters": cluster.masters}, "no effect"),
    ]:
        with pytest.raises(RuntimeError, match=message):
            cluster.install("flink", **{"storage": cluster.shared} | options)


def test_first_commands_of_the_page(start_cluster, jar):
    flags = ["--", "--host-volumes=/var/tmp"]
    dev = start_cluster(agents=1, resources="cpus:4;mem:8192", flags=flags, images=[STAND_IN])
    dev.options = {"zookeeper": ZOOKEEPER, "flink": {"java_options": FAST_JVM}}
    flink = Flink(dev)
    # Flink's example jobs are only in its binary release.
    example = f"{shutil.copy(jar, dev.shared)} --set arguments={flink.arguments}"
    replacements = {"/srv/flink": str(dev.shared), "/opt/flink/examples/streaming/TopSpeedWindowing.jar": example}
    flink.started(dev.follow("reference/packages/flink.md", "", replacements))
    assert flink.state() == "RUNNING"

    # The JobManager keeps running, as for a new version of a job.
    stopped = flink.job
    assert "running-sums file:" in dev.run("package", "run", "flink", "stop")
    with pytest.raises(RuntimeError, match="choose one of the stopped jobs"):
        dev.run("package", "run", "flink", "resume", "--set=job=other", "--set=jar=job.jar")
    parameters = ["--set=job=running sums", f"--set=jar={dev.shared}/job.jar", f"--set=arguments={flink.arguments}"]
    flink.started(dev.run("package", "run", "flink", "resume", *parameters))
    assert flink.job != stopped
    assert flink.get(f"{flink.job}/checkpoints/config")["interval"] == 60_000

    def logged(message):
        return any(message in path.read_text() for path in dev.directory.glob("state/*/work/sandboxes/**/stderr"))

    # A TaskManager that could not store checkpoints where the JobManager looks for them must not accept work.
    (dev.shared / "flink/checkpoints").chmod(0o555)
    dev.kill_task(dev.instances("flink-taskmanager")[0].task)
    wait_for("the refusal", lambda: logged("storage is not writable"))
    (dev.shared / "flink").rename(dev.shared / "elsewhere")
    wait_for("the refusal", lambda: logged("storage is not shared"))


def test_job_on_s3_continues_exactly_once_over_lost_hosts_and_an_upgrade(start_site, jar):
    site, store = start_hosts(start_site, agents=5, images=[STAND_IN])
    flink = Flink(site)
    site.options["flink"] = NO_METADATA | {
        "java_options": FAST_JVM,
        "metrics": True,
        "volumes.output": f"{site.shared}:{site.shared}:rw",
        "ports.extra": 9249,
        "settings.metrics.reporter.extra.factory.class": "org.apache.flink.metrics.prometheus.PrometheusReporterFactory",
    }
    page = {"s3://bucket": store.url, "https://s3.example.org": store.endpoint}
    site.follow("reference/packages/flink.md", "S3", page)
    flink.connect()
    taskmanagers = site.instances("flink-taskmanager")
    assert flink.taskmanagers() == {instance.task for instance in taskmanagers}
    assert "libjemalloc" in mapped_files(taskmanagers[0].task)
    flink.submit(jar)
    assert "flink_jobmanager_numRunningJobs" in site.scrape("flink", count=1)
    assert "flink_taskmanager_job_task_numRecordsIn" in site.scrape("flink-taskmanager", count=2)
    wait_for("the metrics of the extra reporter", lambda: b"flink_taskmanager" in extra_metrics(taskmanagers[0].host))

    def lose_jobmanager():
        (old,) = site.instances("flink")
        site.lose_host(old.host)
        (agent,) = (row["id"] for row in site.json("agents") if row["hostname"] == old.host)
        site.operator("agents", "gone", agent)
        site.wait_ready("flink", 1, without=old.task)
        flink.connect()

    def reinstall():
        site.run("package", "remove", "flink", "--wait", TIMEOUT)
        site.follow("reference/packages/flink.md", "S3", page)
        flink.connect()

    flink.recovers(lambda: site.kill_task(taskmanagers[0].task))
    flink.recovers(lose_jobmanager)
    flink.recovers(reinstall)

    def action(*words):
        return site.run("package", "run", "flink", *words)

    assert f"running-sums {store.url}/flink/flink/savepoints/" in action("savepoint", "--set=job=running sums")
    assert flink.state() == "RUNNING"
    with pytest.raises(RuntimeError, match="no such job is running"):
        action("stop", "--set=job=other")
    with pytest.raises(RuntimeError, match="no job is stopped"):
        action("resume", "--set=jar=job.jar")

    # The jobs stop, but the command is interrupted before it has recorded them. The page's `stop` must make up for it.
    interrupted = 'cd "$MESOS_SANDBOX" && sh jobs.sh stop "" && sed -i 2d stopping/*'
    site.run("service", "exec", "flink", "--", "sh", "-c", interrupted)
    (site.image_dir / "flink:NEW.tar").symlink_to((site.image_dir / f"{STAND_IN.reference}.tar").resolve())
    shutil.copy(jar, site.workspace)
    # The first `resume` lacks the arguments, and must keep the record.
    resume = "proffer package run flink resume --set jar=job.jar"
    attempts = f"""{resume} 2>failed.log && exit 1
        {resume} --set configuration.execution.checkpointing.interval=3s --set arguments={flink.arguments}"""
    old_job, old_tasks = flink.job, flink.taskmanagers()
    printed = site.follow(
        "reference/packages/flink.md", "Upgrade with savepoints", {f"{resume} --set arguments=first,second": attempts}
    )
    assert "out of bounds" in (site.workspace / "failed.log").read_text()
    flink.started(printed)
    assert flink.job != old_job
    assert flink.taskmanagers().isdisjoint(old_tasks)
    assert flink.get(f"{flink.job}/checkpoints")["latest"]["restored"]["is_savepoint"]
    assert flink.get(f"{flink.job}/checkpoints/config")["interval"] == 3000
    assert flink.get(f"{flink.job}/config")["execution-config"]["job-parallelism"] == 2
    with pytest.raises(RuntimeError, match="no job is stopped"):
        action("resume", "--set=jar=job.jar")

    # A `resume` that was interrupted before it removed the record starts no second job.
    (savepoint,) = re.findall(r"resuming running-sums from (\S+)", printed)[-1:]
    site.upgrade("flink", stopped_jobs=f"{old_job.removeprefix('jobs/')} running-sums 2 2000 {savepoint}")
    action("resume", "--set=jar=job.jar", f"--set=arguments={flink.arguments}")
    assert [f"jobs/{job['id']}" for job in flink.get("jobs")["jobs"]] == [flink.job]

    flink.finish()
    assert_hidden(site, store.secret_key)


def test_native_taskmanagers_follow_the_job(start_site, jar):
    cluster, store = start_hosts(start_site, agents=4)
    usr = release.unpack(cluster)
    for name, value in {"access": store.access_key, "secret": store.secret_key}.items():
        cluster.run("secret", "put", f"{ROLE}/{name}", stdin=value)
    (cluster.workspace / "flink.token").write_text(cluster.token)
    cluster.options["flink"] = NO_METADATA | {
        "home": home("flink"),
        "java_options": FAST_JVM,
        "proffer": usr / "bin/proffer",
        "slots": 2,
        "metrics": True,
        "s3_access_key": f"{ROLE}/access",
        "s3_secret_key": f"{ROLE}/secret",
        "settings": {
            "s3.endpoint": store.endpoint,
            "s3.path.style.access": True,
            "containerized.taskmanager.env.AWS_EC2_METADATA_DISABLED": True,
            # A TaskManager is idle while the job recovers, which can take a minute on busy cores.
            "resourcemanager.taskmanager-timeout": "2min",
            # Flink releases a TaskManager whose ZooKeeper session expires before the JobManager's, which lasts 20 s.
            "proffer.taskmanager.command": 'sh "$MESOS_SANDBOX/conf/start.sh" taskmanager'
            " -Dhigh-availability.zookeeper.client.session-timeout=40s",
            # The failover timeout is longer than any wait, so that only the plug-in can remove the framework.
            "proffer.failover-timeout": "1h",
        },
    }
    page = {"/usr": str(usr), "/mnt/shared": store.url, "m1:5050,m2:5050,m3:5050": cluster.masters}
    cluster.follow("reference/packages/flink.md", "TaskManagers on demand", page)
    flink = Flink(cluster)
    flink.connect()

    def workers():
        return [task for task in cluster.json("tasks") if "taskmanager-" in task["id"]]

    def worker():
        (task,) = wait_for("one TaskManager", lambda: len(tasks := workers()) == 1 and tasks)
        return task

    def frameworks():
        return [row["name"] for row in cluster.json("frameworks")]

    assert "flink" in frameworks()
    assert not workers()
    flink.submit(jar)
    assert_hidden(cluster, store.secret_key)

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

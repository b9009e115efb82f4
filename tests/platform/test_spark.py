"""Spark on Proffer. In client mode the test process is the PySpark driver."""

import hashlib
import io
import json
import re
import shutil
import subprocess
import sys
import tarfile
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from operator import add
from pathlib import Path

import pytest
from cluster import FAST_JVM, ROLE, TIMEOUT, wait_for
from homes import build, home

PYTHON = f"/usr/bin/python3.{sys.version_info.minor}"
DEFAULTS = f"""
spark.driver.memory 512m
spark.executor.memory 512m
spark.ui.showConsoleProgress false
spark.driver.defaultJavaOptions {FAST_JVM}
spark.executor.defaultJavaOptions {FAST_JVM}
"""


def install(cluster):
    """Adds the plug-in to a copy of Spark, and returns the environment of its commands."""
    spark = cluster.directory / "spark"
    (spark / "conf").mkdir(parents=True)
    (spark / "conf/spark-defaults.conf").write_text(DEFAULTS)
    shutil.copytree(home("spark") / "jars", spark / "jars", copy_function=lambda jar, link: Path(link).symlink_to(jar))
    shutil.copy(build("frameworks/spark") / "proffer-spark.jar", spark / "jars")
    for name in ("bin", "python"):
        (spark / name).symlink_to(home("spark") / name)
    return cluster.env | {"SPARK_HOME": str(spark), "SPARK_LOCAL_IP": "127.0.0.1", "PYSPARK_PYTHON": PYTHON}


@pytest.fixture
def start_driver(start_cluster, monkeypatch, request):
    """Runs spark-submit with the given options, and returns a function that creates a context from settings."""
    for archive in [home("spark") / "python", *home("spark").glob("python/lib/py4j*.zip")]:
        monkeypatch.syspath_prepend(archive)
    from pyspark import SparkConf, SparkContext

    def stop():
        if SparkContext._active_spark_context:
            SparkContext._active_spark_context.stop()
        SparkContext._gateway.shutdown()
        SparkContext._gateway.proc.stdin.close()
        SparkContext._gateway.proc.wait(TIMEOUT)
        SparkContext._gateway = SparkContext._jvm = None

    def start(cluster, options=""):
        arguments = f"--master spark-proffer://{cluster.masters} {options} pyspark-shell"
        for name, value in (install(cluster) | {"PYSPARK_SUBMIT_ARGS": arguments}).items():
            monkeypatch.setenv(name, value)
        SparkContext._ensure_initialized()
        request.addfinalizer(stop)
        return lambda settings: SparkContext(conf=SparkConf().setAppName("My app").setAll(settings.items()))

    return start


class Gate:
    """A step of a job that records each run of a Spark task, and blocks it until the gate is open."""

    def __init__(self, cluster):
        self.directory = cluster.shared / uuid.uuid4().hex
        self.directory.mkdir()
        self.directory.chmod(0o777)

    def step(self):
        directory = self.directory

        def run(rows):
            import os

            (directory / f"{os.environ['MESOS_TASK_ID']}@{uuid.uuid4()}").touch()
            deadline = time.monotonic() + TIMEOUT
            while not (directory / "open").exists():
                if time.monotonic() > deadline:
                    raise TimeoutError("the gate stayed closed")
                time.sleep(0.1)
            return rows

        return run

    def runs(self):
        """Counts the runs by the Proffer task of their executor."""
        return Counter(path.name.partition("@")[0] for path in self.directory.glob("*@*"))

    def wait(self, job, executors):
        def arrived():
            assert not job.done(), job.result()
            return len(self.runs()) >= executors

        wait_for(f"tasks on {executors} executors", arrived)

    def open(self):
        (self.directory / "open").touch()


def in_background(function):
    return ThreadPoolExecutor(1).submit(function)


def sums(context, gate):
    """Returns a shuffle whose result is `SUMS`, and whose map stage passes a gate."""
    numbers = context.parallelize(range(10000), 4).mapPartitions(gate.step())
    return numbers.map(lambda number: (number % 7, number)).reduceByKey(add)


SUMS = {key: sum(range(key, 10000, 7)) for key in range(7)}


def tasks(cluster):
    return {row["id"]: row for row in cluster.json("tasks")}


def exposed_text(cluster):
    """Returns the command lines of all processes, and the files that `proffer logs` can read."""
    text = []
    sandboxes = cluster.directory.glob("state/agent-*/work/sandboxes/**/*")
    for path in [*Path("/proc").glob("[0-9]*/cmdline"), *sandboxes]:
        with suppress(OSError):
            if path.is_file() and path.stat().st_size < 1 << 20:
                text.append(path.read_text(errors="replace"))
    return "".join(text)


def test_dynamic_allocation_survives_a_killed_executor_and_master(start_cluster, start_driver):
    cluster = start_cluster(agents=1, masters=3, flags=["--no-schedulers"])
    secret = uuid.uuid4().hex
    context = start_driver(cluster)(
        {
            "spark.dynamicAllocation.enabled": "true",
            "spark.dynamicAllocation.maxExecutors": "2",
            "spark.dynamicAllocation.executorIdleTimeout": "10s",
            "spark.dynamicAllocation.shuffleTracking.timeout": "10s",
            "spark.authenticate": "true",
            "spark.authenticate.secret": secret,
        }
    )
    assert not tasks(cluster)

    maps, reduces = Gate(cluster), Gate(cluster)
    job = in_background(sums(context, maps).mapPartitions(reduces.step()).collectAsMap)
    maps.wait(job, executors=2)
    assert tasks(cluster).keys() == maps.runs().keys()
    assert secret not in exposed_text(cluster) + cluster.run("tasks", "-o", "json")
    maps.open()
    reduces.wait(job, executors=2)
    # Both executors have read the other's output on the same host, and no stage was repeated.
    assert maps.runs().total() == 4

    cluster.kill_leader()
    cluster.kill_task(min(reduces.runs()))
    wait_for("the replacement", lambda: job.done() or len(maps.runs()) == 3)
    reduces.open()
    assert job.result(TIMEOUT) == SUMS

    wait_for("idle executors to stop", lambda: not tasks(cluster))
    framework = context.applicationId
    assert framework in cluster.run("frameworks", "-o", "json")
    context.stop()
    assert framework not in cluster.run("frameworks", "-o", "json")


def test_preempted_executors_migrate_their_output_and_fail_no_task(start_cluster, start_driver):
    cluster = start_cluster(agents=2, resources="cpus:1;mem:2048", flags=["--no-schedulers"])
    lender = cluster.json("agents")[0]["hostname"]
    cluster.operator("reserve", lender, "cpus:1;mem:2048", "--role", "web")
    context = start_driver(cluster, "--num-executors 2")(
        {"spark.executor.instances": "1", "spark.proffer.revocable": "true", "spark.task.maxFailures": "1"}
    )

    def preempt():
        (borrower,) = (task for task, row in tasks(cluster).items() if row["hostname"] == lender)
        cluster.operator("run", "--role=web", "--cpus=1", "--", "true")
        assert borrower not in tasks(cluster)

    maps = Gate(cluster)
    shuffle = sums(context, maps)
    job = in_background(shuffle.collectAsMap)
    maps.wait(job, executors=2)
    maps.open()
    assert job.result(TIMEOUT) == SUMS
    preempt()

    # The replacement is preempted too, in a task that outlasts the grace period.
    reduces = Gate(cluster)
    job = in_background(shuffle.mapPartitions(reduces.step()).collectAsMap)
    reduces.wait(job, executors=2)
    preempt()
    reduces.open()
    assert job.result(TIMEOUT) == SUMS
    assert maps.runs().total() == 4


def test_an_application_that_cannot_run_fails_with_the_cause(start_cluster, start_driver):
    cluster = start_cluster(agents=1, flags=["--no-schedulers"])
    create = start_driver(cluster)
    for settings, cause in [
        ({"spark.proffer.role": "web"}, "failed to register with Proffer: .*web"),
        ({"spark.proffer.roel": ROLE}, "unknown setting spark.proffer.roel"),
        ({"spark.proffer.program": "/missing/proffer"}, "/missing/proffer"),
        ({"spark.proffer.executor.secrets.KEY": f"{ROLE}/missing"}, f"rejected: .*{ROLE}/missing"),
        ({"spark.proffer.home": "/missing"}, "has no Spark in /missing"),
    ]:
        with pytest.raises(Exception, match=cause), create(settings) as context:
            context.range(10).count()

    from pyspark.resource import ResourceProfileBuilder, TaskResourceRequests

    with create({"spark.dynamicAllocation.enabled": "true"}) as context:
        profile = ResourceProfileBuilder().require(TaskResourceRequests().cpus(1)).build
        with pytest.raises(Exception, match="ResourceProfiles are only supported"):
            context.range(10).withResources(profile).count()
    assert not tasks(cluster)


SERVICE_APPLICATION = """
import os, time
from pyspark import SparkContext

context = SparkContext()
while True:
    (task,) = context.range(1, numSlices=1).map(lambda _: os.environ["MESOS_TASK_ID"]).collect()
    print("ran in", task, flush=True)
    time.sleep(1)
"""


def test_a_driver_in_a_service_survives_a_drain_and_leaves_no_executor_when_killed(start_cluster):
    cluster = start_cluster(agents=3, resources="cpus:1;mem:2048")
    spark = install(cluster)["SPARK_HOME"]
    cluster.run("secret", "put", f"{ROLE}/token", stdin=cluster.token)
    options = "--num-executors 1 --conf spark.ui.port=$PORT_UI --conf spark.driver.host=$HOST"
    service = {
        "id": "driver",
        "cpus": 1,
        "mem": 1024,
        "ports": [{"name": "ui"}],
        "env": {
            "PROFFER": str(cluster.program),
            "PROFFER_MASTER": cluster.masters,
            "PROFFER_CREDENTIAL": f"{{{{secret.{ROLE}/token}}}}",
            "SPARK_HOME": spark,
        },
        "files": [{"path": "job.py", "content": SERVICE_APPLICATION}],
        "command": f"exec $SPARK_HOME/bin/spark-submit --master spark-proffer:// {options} job.py",
    }
    (cluster.directory / "driver.json").write_text(json.dumps(service))
    cluster.run("service", "run", cluster.directory / "driver.json")
    (driver,) = cluster.wait_ready("driver", 1)

    def executors(count):
        assert driver.task in tasks(cluster)
        found = list(dict.fromkeys(re.findall(r"ran in (\S+)", cluster.run("logs", "--stdout", driver.task))))
        return len(found) >= count and found

    (first,) = wait_for("a result", lambda: executors(1))
    with cluster.drained(tasks(cluster)[first]["hostname"]):
        _, second = wait_for("a result of the replacement", lambda: executors(2))
        wait_for("the drained executor to exit", lambda: first not in tasks(cluster))
    assert "Finished decommissioning" in cluster.run("logs", "--stderr", first)

    framework = tasks(cluster)[second]["framework_id"]
    cluster.kill_task(driver.task)
    cluster.run("service", "stop", "driver")
    wait_for("the framework's removal", lambda: framework not in cluster.run("frameworks", "-o", "json"))
    assert second not in tasks(cluster)


def submit_to_cluster(cluster, directory, *arguments):
    environment = install(cluster)
    command = [f"{environment['SPARK_HOME']}/bin/spark-class", "proffer.spark.ClusterSubmit"]
    command += [f"--master=spark-proffer://{cluster.masters}", "--num-executors=1", *arguments]
    return subprocess.run(
        command, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True, timeout=2 * TIMEOUT, check=False
    )


PYTHON_APPLICATION = """
import os, sys
from pyspark import SparkContext, SparkFiles
import helper

with SparkContext() as context:
    factor = lambda: int(open(SparkFiles.get("factor.txt")).read())
    total = context.range(100, numSlices=2).map(lambda number: helper.square(number) * factor()).sum()
    print(total, open("factor.txt").read(), sys.argv[1:], "MESOS_TASK_ID" in os.environ, os.environ["GREETING"])
    print("executors:", context.getConf().get("spark.executor.instances"))
sys.exit(7)
"""


def test_cluster_mode_uploads_local_files_and_returns_the_exit_code(start_cluster, tmp_path):
    cluster = start_cluster(agents=2, flags=["--no-schedulers"])
    # Tasks cannot read this directory.
    (tmp_path / "my app.py").write_text(PYTHON_APPLICATION)
    (tmp_path / "helper.py").write_text("def square(number): return number * number")
    (tmp_path / "factor.txt").write_text("3")
    secret = uuid.uuid4().hex
    (tmp_path / "secrets.conf").write_text(f"spark.hadoop.fs.s3a.secret.key {secret}")
    options = ["--py-files=helper.py", "--files=*.txt", "--properties-file=secrets.conf", "--load-spark-defaults"]
    options += ["--conf=spark.authenticate=true", "--conf=spark.proffer.driver.env.GREETING=hello"]
    arguments = ["it's $HOME", "--num-executors", "9"]
    job = in_background(lambda: submit_to_cluster(cluster, tmp_path, *options, "my app.py", *arguments))

    wait_for("the driver and its executor", lambda: job.done() or len(tasks(cluster)) == 2)
    exposed = exposed_text(cluster)
    assert cluster.token not in exposed
    assert secret not in exposed
    result = job.result()
    assert f"{3 * sum(number * number for number in range(100))} 3 {arguments} True hello" in result.stdout
    assert result.returncode == 7
    assert "executors: 1" in result.stdout
    assert not tasks(cluster)


JAVA_APPLICATION = """
import java.util.List;
import org.apache.spark.api.java.JavaSparkContext;

public class Where {
    public static void main(String[] arguments) {
        try (var context = new JavaSparkContext()) {
            var users = context.parallelize(List.of(1, 2), 2).map(n -> n + System.getProperty("user.name")).repartition(1);
            System.out.println(users.collect().stream().sorted().toList() + " " + System.getenv("SPARK_HOME"));
        }
    }
}
"""


def write_image(path):
    """Writes an image with the user, paths and variables of the official one, from this host's programs."""
    jdk = Path(shutil.which("java")).resolve().parents[1]
    tools = ["sh", "bash", "env", "chmod", "dirname", "head", "id", "mkdir", "mktemp", "rm", "tar"]
    files = {f"bin/{name}": Path(shutil.which(name)) for name in tools} | {"usr/bin/env": Path(shutil.which("env"))}
    java = [file for part in ("bin/java", "conf/**/*", "lib/**/*") for file in jdk.glob(part) if file.suffix != ".zip"]
    linked = [*files.values(), *(jdk / "lib" / f"{name}.so" for name in ("server/libjvm", "libzip", "libnet"))]
    libraries = subprocess.run(["ldd", *linked], capture_output=True, text=True, check=True).stdout
    libraries = [Path(name) for name in re.findall(r"(/\S+) \(0x", libraries) if not name.startswith(str(jdk))]
    # The native libraries in Spark's jars also link to these.
    libc = next(library for library in libraries if "libc.so" in library.name)
    libraries += [libc.with_name(name) for name in ("libdl.so.2", "libpthread.so.0", "librt.so.1")]
    files |= {str(library.relative_to("/")): library for library in libraries}
    files |= {f"opt/java/openjdk/{file.relative_to(jdk)}": file for file in java if file.is_file()}
    unused = re.compile(
        "rocksdb|hive|breeze|spire|parquet|kubernetes|scala-compiler|spark-(catalyst|connect|mllib|sql)"
    )
    spark = [*home("spark").glob("bin/*"), *home("spark").glob("jars/*")]
    files |= {f"opt/spark/{file.relative_to(home('spark'))}": file for file in spark if not unused.search(file.name)}

    def write(archive, name, content):
        entry = tarfile.TarInfo(name)
        entry.size = len(content)
        archive.addfile(entry, io.BytesIO(content))

    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as archive:
        temporary = tarfile.TarInfo("tmp")
        temporary.type, temporary.mode = tarfile.DIRTYPE, 0o1777
        archive.addfile(temporary)
        for name, file in files.items():
            archive.add(file, name)
        write(archive, "etc/passwd", b"spark:x:185:185::/nonexistent:/bin/sh\n")
        write(archive, "etc/group", b"spark:x:185:\n")
    variables = ["PATH=/opt/java/openjdk/bin:/bin", "JAVA_HOME=/opt/java/openjdk", "SPARK_HOME=/opt/spark"]
    config = {
        "os": "linux",
        "config": {"User": "spark", "Env": variables, "WorkingDir": "/opt/spark/work-dir"},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.getbuffer()).hexdigest()}"]},
    }
    with tarfile.open(path, "w") as archive:
        write(archive, "layer.tar", layer.getvalue())
        write(archive, "config.json", json.dumps(config).encode())
        write(archive, "manifest.json", json.dumps([{"Config": "config.json", "Layers": ["layer.tar"]}]).encode())


def test_the_driver_and_executors_run_in_an_image(start_cluster, tmp_path, request):
    write_image(tmp_path / "local-spark:4.tar")
    request.addfinalizer((tmp_path / "local-spark:4.tar").unlink)
    cluster = start_cluster(agents=1, flags=["--no-schedulers", f"--image-dir={tmp_path}"])
    (tmp_path / "Where.java").write_text(JAVA_APPLICATION)
    subprocess.run(["javac", "-proc:none", "-cp", home("spark") / "jars/*", "Where.java"], cwd=tmp_path, check=True)
    subprocess.run(["jar", "cfe", "where.jar", "Where", "Where.class"], cwd=tmp_path, check=True)
    cluster.run("secret", "put", f"{ROLE}/token", stdin=cluster.token)

    image = "--conf=spark.proffer.image=local-spark:4"
    token = f"--conf=spark.proffer.driver.secrets.PROFFER_CREDENTIAL={ROLE}/token"
    result = submit_to_cluster(cluster, tmp_path, image, token, "--conf=spark.task.maxFailures=1", "where.jar")
    assert "[1spark, 2spark] /opt/spark" in result.stdout
    assert result.returncode == 0

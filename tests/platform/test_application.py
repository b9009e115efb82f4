"""The application of examples/platform. Three teams share the cluster: data, web and analytics."""

import json
import statistics
import subprocess
import time
import urllib.request
from collections import Counter
from contextlib import ExitStack, contextmanager
from pathlib import Path

import duckdb
import pytest
import test_cassandra
import test_hdfs
import test_spark
from cluster import FAST_JVM, ROLE, ROOT, TIMEOUT, wait_for
from homes import home
from kafka_clients import read, small_brokers
from load import Writer

EXAMPLE = ROOT / "examples/platform"
CONNECTOR = "org.apache.spark:spark-sql-kafka-0-10_2.13:4.3.0"
PAGES = ["/", "/cart", "/help", "/pay", "/search"]


def page(number):
    return PAGES[number * number % 7 % len(PAGES)]


class Application:
    def __init__(self, cluster, brokers):
        self.cluster = cluster
        cluster.operator("access", "grant", ROLE, "list", "all")
        self.clients = str(home("python-clients"))
        self.web = self.team("web", "--grant", "list=data")
        self.analytics = test_spark.install(cluster) | {
            "PROFFER_CREDENTIAL": self.team("analytics")["PROFFER_CREDENTIAL"]
        }

        print("\nThe web team owns one CPU on each agent. The analytics team owns nothing, and borrows.")
        for agent in cluster.json("agents"):
            cluster.operator("reserve", "--role", "web", agent["id"], "cpus:1;mem:1024")
        cluster.operator("quota", "set", "web", "--limit", "cpus:3")
        cluster.operator("quota", "set", "analytics", "--limit", "cpus:0")

        print(cluster.install("kafka", brokers=brokers, topics=["events:3", "totals:1"], **small_brokers()))
        self.brokers = ",".join(cluster.addresses("kafka", "client"))
        cluster.run("stream", "run", EXAMPLE / "totals.sql", f"--set=brokers={self.brokers}", "--cpus=0.5", "--detach")
        service = (EXAMPLE / "web.yaml").read_text().replace("env: {", f"env: {{PYTHONPATH: {self.clients}, ")
        service = service.replace("source: ", f"source: {EXAMPLE}/")
        cluster.run("service", "run", "-", "--wait", TIMEOUT, stdin=service, env=self.web)
        self.servers = cluster.addresses("web", "http")

    def team(self, role, *grants):
        token = self.cluster.operator("access", "add", role, "--role", role, *grants).strip()
        return self.cluster.env | {"PROFFER_CREDENTIAL": token}

    def visit(self, number):
        """Sends an event until it is acknowledged."""

        def post():
            body = json.dumps({"id": number, "page": page(number)}).encode()
            try:
                server = self.servers[number % len(self.servers)]
                with urllib.request.urlopen(f"http://{server}/events", body, timeout=30) as response:
                    return response.status == 204
            except OSError:
                self.servers = [
                    one.address("http") for one in self.cluster.instances("web") if one.ready
                ] or self.servers
                return False

        wait_for(f"the response to event {number}", post)

    def submit(self, script, *arguments, options=(), master=None):
        """Returns the command line of a Spark job on lent resources."""
        settings = {
            "spark.proffer.revocable": "true",
            "spark.sql.shuffle.partitions": 2,
            "spark.executorEnv.PYTHONPATH": self.clients,
            "spark.hadoop.dfs.replication": 3,
        }
        return [
            f"{self.analytics['SPARK_HOME']}/bin/spark-submit",
            f"--master={master or f'spark-proffer://{self.cluster.masters}'}",
            *(f"--conf={name}={value}" for name, value in settings.items()),
            *options,
            script,
            *arguments,
        ]

    @contextmanager
    def spark(self, name, command):
        """Starts a process, and yields it with the file of its output. Its log is printed if the block fails."""
        output, log = (self.cluster.directory / f"{name}.{kind}" for kind in ("out", "log"))
        environment = self.analytics | {"HADOOP_USER_NAME": "nobody"}
        with output.open("w") as stdout, log.open("w") as stderr:
            process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr)
        try:
            yield process, output
        except BaseException:
            lines = [line for line in log.read_text().splitlines() if " INFO " not in line and "\tat " not in line]
            print(*output.read_text().splitlines()[-40:], *lines[-60:], sep="\n")
            raise
        finally:
            process.terminate()
            process.wait(TIMEOUT)

    def executors(self):
        """The running tasks of Spark's jobs."""
        frameworks = {row["id"] for row in self.cluster.json("frameworks") if "analytics" in row["roles"]}
        return [
            row for row in self.cluster.json("tasks") if row["framework_id"] in frameworks and row["state"] == "RUNNING"
        ]

    def scale_up(self):
        """Adds a web instance, which needs the CPU of one of two executors."""
        wait_for("two executors", lambda: len(self.executors()) == 2)
        assert all("revocable" in executor["resources"] for executor in self.executors())
        started = time.monotonic()
        self.cluster.run("service", "scale", "web", 2, env=self.web)
        wait_for(
            "the instance",
            lambda: [row["state"] for row in self.cluster.json("service", "show", "web")] == ["running"] * 2,
            interval=0.2,
        )
        print(f"Recalled resources reached the web service in {time.monotonic() - started:.1f} s.")
        assert len(self.executors()) == 1, self.cluster.run("tasks", "--all")
        self.servers = [instance.address("http") for instance in self.cluster.wait_ready("web", 2)]

    def totals(self):
        latest = dict(read(self.brokers, "totals")).values()
        return {total["page"]: (total["visits"], total["records"]) for total in map(json.loads, latest)}

    def check_totals(self, writer):
        """Waits until the streaming job has counted each event and each record once, and returns the visits."""
        assert not writer.errors
        visits = Counter(map(page, writer.acknowledged))
        records = Counter(json.loads(value)["page"] for _, value in read(self.brokers, "events"))
        wait_for("the totals", lambda: sum(count for _, count in self.totals().values()) >= records.total())
        assert self.totals() == {name: (visits[name], records[name]) for name in visits}
        print(f"The streaming job counted {visits.total()} events in {records.total()} records.")
        return dict(visits)

    @contextmanager
    def archiving(self, directory, *arguments):
        """Runs archive.py during the block. Yields a function that waits for its next batch."""
        stop_file = self.cluster.directory / "stop"
        arguments += (f"--stop-file={stop_file}",)
        options = [f"--packages={CONNECTOR}", "--num-executors=2"]
        command = self.submit(
            EXAMPLE / "archive.py", f"--brokers={self.brokers}", f"--directory={directory}", *arguments, options=options
        )
        with self.spark("archive", command) as (process, output):

            def batches():
                assert process.poll() is None
                return output.read_text().count("stored batch")

            def next_batch():
                before = batches()
                wait_for("a batch of Spark", lambda: batches() > before)

            yield next_batch
            stop_file.touch()
            assert process.wait(TIMEOUT) == 0

    def result(self, script, *arguments, **keywords):
        """Runs a Spark job to its end, and returns the JSON that it prints."""
        with self.spark(script.stem, self.submit(script, *arguments, **keywords)) as (process, output):
            assert process.wait(TIMEOUT) == 0
            return json.loads(output.read_text())


def compare_with_standalone(application):
    """Prints the time from spark-submit to the first executor, in alternating runs."""
    spark_class = [f"{application.analytics['SPARK_HOME']}/bin/spark-class"]
    directory = application.cluster.directory
    application.analytics["SPARK_DAEMON_JAVA_OPTS"] = f"{FAST_JVM} -Dspark.master.rest.enabled=false"
    with ExitStack() as daemons:

        def start(name, *arguments, until):
            command = [*spark_class, f"org.apache.spark.deploy.{name.lower()}.{name}", "--host", "127.0.0.1"]
            daemons.enter_context(application.spark(name, [*command, "--port", "0", "--webui-port", "0", *arguments]))
            return wait_for(name, lambda: (directory / f"{name}.log").read_text().partition(until)[2]).split()[0]

        url = start("Master", until="Starting Spark master at ")
        start("Worker", "--cores", "1", "--work-dir", directory / "worker", url, until="registered with master")
        seconds = {"Proffer": [], "standalone": []}
        for _ in range(3):
            for name, master in [("Proffer", None), ("standalone", url)]:
                started = time.time()
                options = ["--num-executors=1", "--conf=spark.proffer.executor.limit.cores=2"]
                script = Path(__file__).with_name("first_executor.py")
                seconds[name].append(application.result(script, master=master, options=options) - started)
    for name, times in seconds.items():
        each = ", ".join(f"{one:.1f}" for one in times)
        print(f"From spark-submit to the first executor, {name}: median {statistics.median(times):.1f} s ({each})")


@pytest.mark.short
def test_kafka_and_one_spark_job(start_cluster):
    cluster = start_cluster(masters=3)
    application = Application(cluster, brokers=1)
    directory = cluster.shared / "totals"
    # The driver runs as root and the executors as nobody, and both write here.
    (Path(application.analytics["SPARK_HOME"]) / "conf/core-site.xml").write_text(
        "<configuration><property><name>fs.permissions.umask-mode</name><value>000</value></property></configuration>"
    )
    with application.archiving(f"file://{directory}") as next_batch:
        with Writer(application.visit) as writer:
            next_batch()
            application.scale_up()
            cluster.kill_leader()
            writer.progress("a killed master")
        visits = application.check_totals(writer)
    query = f"SELECT page, max(visits) FROM '{directory}/batches/*/*.parquet' GROUP BY page"
    assert dict(duckdb.sql(query).fetchall()) == visits


def test_the_whole_application(start_cluster):
    cluster = start_cluster(masters=3, resources="cpus:8;mem:8192;disk:8192")
    application = Application(cluster, brokers=3)
    print(cluster.install("hdfs", **test_hdfs.small(secondary=False)))
    print(test_cassandra.install(cluster, nodes=1))
    with test_cassandra.connect(cluster) as session:
        session.execute(f"CREATE KEYSPACE shop WITH {test_cassandra.replication(1)}")
        session.execute("CREATE TABLE shop.totals (page text PRIMARY KEY, visits bigint)")
    [namenode], [cassandra] = cluster.instances("hdfs-namenode"), cluster.instances("cassandra")
    directory = f"hdfs://{namenode.address('rpc')}/user/nobody/totals"

    with application.archiving(directory, f"--cassandra={cassandra.address('cql')}") as next_batch:
        with Writer(application.visit) as writer:
            next_batch()
            writer.progress("Spark stores the totals")
            application.scale_up()
            next_batch()
            cluster.kill_leader()
            writer.progress("a killed master")
            cluster.wait_for_leader()
            # The name node and the only Cassandra node have no replica. Every agent has a broker and a data node.
            hosts = {agent["hostname"] for agent in cluster.json("agents")} - {namenode.host, cassandra.host}
            victim = min(hosts, key=lambda host: host != application.executors()[0]["hostname"])
            print("Killing an agent with", *(row["name"] for row in cluster.json("tasks") if row["hostname"] == victim))
            with cluster.agent_down(victim):
                writer.progress("a killed agent")
            cluster.wait_ready("web", 2)
            next_batch()
            writer.progress("the agent's return")
        visits = application.check_totals(writer)

    with test_cassandra.connect(cluster) as session:
        assert {row.page: row.visits for row in session.execute("SELECT * FROM shop.totals")} == visits
    assert application.result(EXAMPLE / "report.py", directory, options=["--num-executors=1"]) == visits
    print(f"Cassandra and HDFS have the same totals: {visits}")
    compare_with_standalone(application)

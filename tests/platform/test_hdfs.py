"""The package `hdfs`, with Hadoop's Java client."""

import json
import os
import subprocess
import threading
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import pytest
from cluster import FAST_JVM, TIMEOUT, wait_for
from homes import home
from load import Writer

NAMENODE, DATANODE = "hdfs-namenode", "hdfs-datanode"


def small(**options):
    sizes = {"mem": 512, "namenode_mem": 512, "volume_size": 2048, "namenode_volume_size": 256}
    return {"home": home("hdfs"), "java_options": f"{FAST_JVM} -Xmx160m"} | sizes | options


@contextmanager
def client(cluster):
    """Yields a function that runs a command of HdfsClient.java as the user `nobody`."""
    share = home("hdfs") / "share/hadoop"
    command = ["java", *FAST_JVM.split(), "-Xmx128m", "-cp", f"{share}/common/*:{share}/common/lib/*:{share}/hdfs/*"]
    command += [Path(__file__).with_name("HdfsClient.java"), f"hdfs://{cluster.addresses(NAMENODE, 'rpc')[0]}"]
    environment = os.environ | {"HADOOP_USER_NAME": "nobody"}
    lock = threading.Lock()
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:

        def call(*words):
            with lock:
                print(*words, file=java.stdin, flush=True)
                status, _, result = java.stdout.readline().rstrip("\n").partition(" ")
            if status != "ok":
                raise OSError(result)
            return result

        try:
            yield call
        finally:
            java.kill()


def get(cluster, path):
    with urllib.request.urlopen(f"http://{cluster.addresses(NAMENODE, 'http')[0]}{path}", timeout=60) as response:
        return response.read().decode()


def namenode_info(cluster, attribute):
    bean = json.loads(get(cluster, f"/jmx?get=Hadoop:service=NameNode,name=NameNodeInfo::{attribute}"))["beans"][0]
    return json.loads(bean[attribute])


def states(cluster):
    return {node["xferaddr"]: node["adminState"] for node in namenode_info(cluster, "LiveNodes").values()}


def in_service(cluster):
    return dict.fromkeys(cluster.addresses(DATANODE, "data"), "In Service")


def tasks(cluster):
    return {instance.task for instance in cluster.instances(DATANODE)}


def explain(cluster):
    return cluster.run("service", "show", DATANODE)


def content(number):
    return f"{number}," * 500


def test_one_datanode_keeps_files_over_a_reinstall(start_cluster):
    cluster = start_cluster(agents=2)
    text = "<a> & \"b\" 'c'"
    options = small(datanodes=1, secondary=False, settings={"some.text": text})
    printed = cluster.install("hdfs", **options)
    assert f"fs.defaultFS=hdfs://{cluster.addresses(NAMENODE, 'rpc')[0]}" in printed
    assert states(cluster) == in_service(cluster)
    with client(cluster) as call:
        call("write", "/results/part-0", 3, "result")
        call("write", "relative", 3, "home")
        with pytest.raises(OSError, match="Permission denied"):
            call("delete", "/user")
        with pytest.raises(OSError, match="Permission denied"):
            call("write", "/.proffer/decommission/host_1", 3, "x")
        assert get(cluster, "/webhdfs/v1/user/nobody/relative?op=OPEN") == "home"
        assert "<value>&lt;a&gt; &amp; \"b\" 'c'</value>" in get(cluster, "/conf?name=some.text")
        assert cluster.run("service", "exec", NAMENODE, "--", "./hdfs", "dfs", "-cat", "/results/part-0") == "result"

        # The blocks lack two of their three replicas, which must not close the gate.
        cluster.run("service", "restart", f"{DATANODE}.0", "--wait", TIMEOUT)

        cluster.run("package", "remove", "hdfs")
        cluster.install("hdfs", **options)
        assert call("read", "/results/part-0") == "result"
        assert states(cluster) == in_service(cluster)


def test_no_acknowledged_write_is_lost(start_cluster):
    cluster = start_cluster(agents=3)
    settings = {"dfs.namenode.checkpoint.period": 20, "dfs.namenode.reconstruction.pending.timeout-sec": 10}
    cluster.install("hdfs", **small(settings=settings))
    assert len(states(cluster)) == 3
    assert states(cluster) == in_service(cluster)

    with client(cluster) as call:
        # With one replica each, some of these are only on the DataNode that is removed below.
        single = range(30)
        for number in single:
            call("write", f"/single/{number}", 1, content(number))

        with Writer(lambda number: call("write", f"/load/{number}", 3, content(number)), interval=0.5) as writer:
            writer.progress("the start", 10)

            victim = cluster.instances(DATANODE)[1].task
            cluster.kill_task(victim)
            writer.progress("a killed DataNode", 10)
            cluster.wait_ready(DATANODE, 3, without=victim)

            wait_for(
                "a checkpoint",
                lambda: int(namenode_info(cluster, "JournalTransactionInfo")["MostRecentCheckpointTxId"]),
            )
            before = tasks(cluster)
            victim = cluster.instances(NAMENODE)[0].task
            cluster.kill_task(victim)
            cluster.wait_ready(NAMENODE, 1, without=victim)
            writer.progress("a killed NameNode", 10)

            call("write", "/four-replicas", 4, "x")
            cluster.run("service", "restart", f"{DATANODE}.2")
            wait_for("the gate", lambda: tasks(cluster) != before or "under-replicated blocks" in explain(cluster))
            assert tasks(cluster) == before
            call("delete", "/four-replicas")
            cluster.upgrade("hdfs", java_options=f"{FAST_JVM} -Xmx170m")
            assert tasks(cluster).isdisjoint(before)
            writer.progress("an update of all servers", 10)

            removed = cluster.instances(DATANODE)[2].address("data")
            assert removed in get(cluster, "/fsck?ugi=hdfs&path=/single&files=1&blocks=1&locations=1")
            with pytest.raises(RuntimeError, match="3 DataNodes in service, not 2"):
                cluster.run("service", "exec", f"{DATANODE}.0", "--", "sh", "datanode.sh", "check", 2)
            cluster.upgrade("hdfs", datanodes=2)
            wait_for("the DataNode to stop", lambda: len(cluster.instances(DATANODE)) == 2)
            writer.progress("one DataNode fewer", 10)

        assert [call("read", f"/single/{number}") for number in single] == [content(number) for number in single]
        assert [number for number in writer.acknowledged if call("read", f"/load/{number}") != content(number)] == []

    cluster.upgrade("hdfs", datanodes=3)
    assert states(cluster) == in_service(cluster)
    assert "is HEALTHY" in get(cluster, "/fsck?ugi=hdfs&path=/")

"""The package `zookeeper`, with Debian's zookeeper."""

import socket
from contextlib import contextmanager

import pytest
from cluster import FAST_JVM
from kazoo.client import KazooClient
from load import Writer


@contextmanager
def client(hosts):
    connection = KazooClient(hosts, timeout=30, connection_retry={"max_tries": -1, "max_delay": 1})
    connection.start(timeout=120)
    try:
        yield connection
    finally:
        connection.stop()
        connection.close()


def command(server, word):
    with socket.create_connection((server.host, server.ports["client"]), timeout=60) as connection:
        connection.sendall(word)
        return connection.makefile().read()


def test_zookeeper_loses_no_write_in_a_kill_and_an_update(start_cluster):
    cluster = start_cluster(agents=3)
    printed = cluster.install("zookeeper", home="/usr/share/java", mem="256MiB", java_options=FAST_JVM)
    hosts = printed.splitlines()[-1]
    assert hosts.split(",") == cluster.addresses("zookeeper", "client")

    with client(hosts) as zookeeper:
        zookeeper.create("/writes")
        with Writer(lambda n: zookeeper.create_async(f"/writes/{n}").get(timeout=30)) as writer:
            writer.progress("install")
            [leader] = (one for one in cluster.instances("zookeeper") if "Mode: leader" in command(one, b"srvr"))
            cluster.kill_task(leader.task)
            before = cluster.wait_ready("zookeeper", 3, without=leader.task)
            writer.progress("kill of the leader")

            cluster.upgrade("zookeeper", settings={"4lw.commands.whitelist": "srvr, ruok"})
            writer.progress("update")

    for old, server in zip(before, cluster.wait_ready("zookeeper", 3), strict=True):
        assert server.task != old.task
        assert command(server, b"ruok") == "imok"
        with client(server.address("client")) as zookeeper:
            zookeeper.sync("/writes")
            assert set(writer.acknowledged) <= set(map(int, zookeeper.get_children("/writes")))
    with pytest.raises(RuntimeError, match="`servers` cannot change"):
        cluster.upgrade("zookeeper", servers=5)

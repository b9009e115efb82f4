"""The package `cassandra`, with the Python driver."""

import re
from contextlib import contextmanager

import pytest
from cassandra import ConsistencyLevel
from cassandra.cluster import EXEC_PROFILE_DEFAULT, Cluster, ExecutionProfile
from cassandra.policies import ConstantReconnectionPolicy, RoundRobinPolicy
from cluster import FAST_JVM, wait_for
from homes import home
from load import Writer

SHORT_DELAYS = {
    "ring_delay_ms": 5000,
    "schema_delay_ms": 120000,
    "batchlog.replay_timeout_in_ms": 1000,
    "gossip_settle_min_wait_ms": 1000,
    "gossip_settle_poll_success_required": 1,
}
JAVA_OPTIONS = " ".join([FAST_JVM, "-Xverify:none", *(f"-Dcassandra.{key}={ms}" for key, ms in SHORT_DELAYS.items())])
WRONG_PASSWORD = "echo admin wrong >wrong.password && ./nodetool --password-file wrong.password status"


def install(cluster, nodes):
    return cluster.install(
        "cassandra", nodes=nodes, home=home("cassandra"), cpus=1, mem=1024, volume_size=1024, java_options=JAVA_OPTIONS
    )


def nodetool(cluster, index, *args):
    return cluster.run("service", "exec", f"cassandra.{index}", "--", "./nodetool", *args)


def output(cluster, index):
    """Returns the output of a node's last task, which is empty while the task starts."""
    try:
        return cluster.run("service", "logs", f"cassandra.{index}")
    except RuntimeError as error:
        print(error)
        return ""


@contextmanager
def connect(cluster):
    """Yields a session that knows one node at first, and reads and writes at QUORUM."""
    first = cluster.instances("cassandra")[0]
    profile = ExecutionProfile(RoundRobinPolicy(), consistency_level=ConsistencyLevel.QUORUM, request_timeout=60)
    with Cluster(
        [(first.host, first.ports["cql"])],
        protocol_version=5,
        execution_profiles={EXEC_PROFILE_DEFAULT: profile},
        reconnection_policy=ConstantReconnectionPolicy(1, max_attempts=None),
        connect_timeout=60,
        control_connection_timeout=60,
        schema_metadata_enabled=False,
    ) as driver:
        yield driver.connect()


def replication(factor):
    return f"replication = {{'class': 'NetworkTopologyStrategy', 'datacenter1': {factor}}}"


def create_table(session, factor):
    session.execute(f"CREATE KEYSPACE test WITH {replication(factor)}")
    session.execute("CREATE TABLE test.numbers (n int PRIMARY KEY)")


def insert(session, number):
    session.execute("INSERT INTO test.numbers (n) VALUES (%s)", [number])


def stored(session):
    """Returns all numbers. It retries, because nodes take a moment to notice a peer's return."""

    def read():
        try:
            return {row.n for row in session.execute("SELECT n FROM test.numbers")}
        except Exception as error:  # noqa: BLE001 - the driver's errors have no common base
            print(f"retrying a read: {error}")
            return None

    return wait_for("a read", read, timeout=120)


def wait_for_ring(cluster, session):
    """Waits until the driver has discovered exactly the service's nodes."""
    addresses = set(cluster.addresses("cassandra", "cql"))

    def is_discovered():
        session.cluster.refresh_nodes()
        return {str(host.endpoint) for host in session.cluster.metadata.all_hosts()} == addresses

    wait_for(f"the ring {addresses}", is_discovered, timeout=120)


def tasks(cluster):
    return [node.task for node in cluster.instances("cassandra")]


def test_a_ring_keeps_acknowledged_writes(start_cluster):
    cluster = start_cluster(agents=4)
    # With the lowest ports of one agent in use, the nodes get different ports.
    filler = "{id: filler, instances: 2, argv: [sleep, '9999'], ports: [{name: a}], constraints: [[hostname, UNIQUE]]}"
    cluster.run("service", "run", "-", "--wait", 60, stdin=filler)
    printed = install(cluster, nodes=3)
    nodes = cluster.wait_ready("cassandra", 3)
    assert all(node.address("cql") in printed for node in nodes)
    assert len({node.ports["cql"] for node in nodes}) > 1

    with connect(cluster) as session:
        create_table(session, 3)
        with Writer(lambda number: insert(session, number), interval=0.2) as writer:

            def check(step):
                wait_for_ring(cluster, session)
                writer.progress(step)
                assert set(writer.acknowledged) <= stored(session)

            check("install")

            cluster.kill_task(nodes[0].task)
            writer.progress("one node down")
            cluster.wait_ready("cassandra", 3, without=nodes[0].task)
            check("kill")

            before = tasks(cluster)
            cluster.upgrade("cassandra", settings={"max_hint_window": "4h"})
            assert set(before).isdisjoint(tasks(cluster))
            setting = session.execute("SELECT value FROM system_views.settings WHERE name = 'max_hint_window'")
            assert setting.one().value == "4h"
            check("update")

            drained = cluster.instances("cassandra")[1]
            with cluster.drained(drained.host):
                wait_for("the node to stop", lambda: not cluster.instances("cassandra")[1].ports)
                writer.progress("drained")
                assert "Cassandra shutdown complete" in output(cluster, 1)
            cluster.wait_ready("cassandra", 3, without=drained.task)
            check("drain")

            before = tasks(cluster)
            cluster.upgrade("cassandra", nodes=4)
            check("one more node")

            cluster.upgrade("cassandra", nodes=3)
            check("one node fewer")
            assert tasks(cluster) == before

            # The first node must not found a second ring when it gets an empty volume.
            old_id = re.search(r"^ID +: (\S+)", nodetool(cluster, 0, "info"), re.MULTILINE)[1]
            cluster.run("service", "replace", "cassandra.0", "--destroy-volumes")
            wait_for(
                "the new node", lambda: (node := cluster.instances("cassandra")[0]).ports and node.task != before[0]
            )
            wait_for("its advice", lambda: "removenode" in output(cluster, 0))
            nodetool(cluster, 1, "removenode", old_id)
            nodetool(cluster, 1, "repair", "--full", "test")
            cluster.wait_ready("cassandra", 3, without=before[0])
            check("replacement")


def test_a_single_copy_moves_with_the_ring(start_cluster):
    """With one replica, any range that is not streamed shows as missing rows."""
    cluster = start_cluster(agents=2)
    install(cluster, nodes=1)
    with pytest.raises(RuntimeError, match="num_tokens cannot change"):
        cluster.upgrade("cassandra", settings={"num_tokens": 4})
    with pytest.raises(RuntimeError, match="Invalid username or password"):
        cluster.run("service", "exec", "cassandra.0", "--", "sh", "-c", WRONG_PASSWORD)
    with connect(cluster) as session:
        create_table(session, 1)
        for number in range(100):
            insert(session, number)
        cluster.upgrade("cassandra", nodes=2)
        wait_for_ring(cluster, session)
        for number in range(100, 200):
            insert(session, number)
        assert stored(session) == set(range(200))

        # The system keyspaces have more replicas than one node can hold.
        before = tasks(cluster)
        cluster.run("package", "upgrade", "cassandra", "--set=nodes=1")
        wait_for("the refusal", lambda: "replication factor" in cluster.run("service", "show", "cassandra"))
        assert tasks(cluster) == before

        for keyspace in ["system_distributed", "system_traces"]:
            session.execute(f"ALTER KEYSPACE {keyspace} WITH {replication(1)}")
        wait_for("the decommission", lambda: tasks(cluster) == before[:1])
        wait_for_ring(cluster, session)
        assert stored(session) == set(range(200))
        for number in range(200, 300):
            insert(session, number)

        cluster.upgrade("cassandra", nodes=2)
        assert "deleting the obsolete data" in output(cluster, 1)
        wait_for_ring(cluster, session)
        assert stored(session) == set(range(300))
        host_ids = {host.host_id for host in session.cluster.metadata.all_hosts()}

    cluster.run("package", "remove", "cassandra")
    install(cluster, nodes=2)
    with connect(cluster) as session:
        assert {host.host_id for host in session.cluster.metadata.all_hosts()} == host_ids
        assert stored(session) == set(range(300))

        # Only the commit log has these writes when both nodes die.
        for number in range(300, 400):
            insert(session, number)
        before = tasks(cluster)
        for task in before:
            cluster.kill_task(task)
        for task in before:
            cluster.wait_ready("cassandra", 2, without=task)
        assert stored(session) == set(range(400))

        # A node that has begun to leave finishes that, and joins again.
        before = tasks(cluster)
        cluster.run("package", "upgrade", "cassandra", "--set=nodes=1")
        wait_for("the decommission", lambda: "LEAVING" in output(cluster, 1))
        cluster.run("package", "upgrade", "cassandra", "--set=nodes=2")
        cluster.wait_ready("cassandra", 2, without=before[1])
        wait_for_ring(cluster, session)
        assert stored(session) == set(range(400))

        # A node that is down cannot hand its data over.
        with cluster.drained(cluster.instances("cassandra")[1].host):
            wait_for("the node to stop", lambda: not cluster.instances("cassandra")[1].ports)
            for _ in ["the first attempt", "its repetition"]:
                with pytest.raises(RuntimeError, match="check-ring"):
                    cluster.run("package", "upgrade", "cassandra", "--set=nodes=1", "--wait", 15)
            wait_for("the advice", lambda: "removenode" in cluster.run("service", "show", "cassandra"))
        cluster.upgrade("cassandra", nodes=2)
        assert stored(session) == set(range(400))


@pytest.mark.parametrize(
    ("options", "message"),
    [({"mem": 512}, "at least 768 MiB"), ({"settings": {"storage_port": 7000}}, "set by the package")],
)
def test_unusable_options_are_refused(start_cluster, options, message):
    with pytest.raises(RuntimeError, match=message):
        start_cluster(agents=1).install("cassandra", **options)

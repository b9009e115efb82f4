"""The package `kafka`."""

import json
import random
import subprocess
from collections import Counter

import pytest
from cluster import PACKAGES, TIMEOUT, wait_for
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from kafka_clients import read, send, small_brokers
from load import Writer


def bootstrap(cluster):
    return ",".join(cluster.addresses("kafka", "client"))


def partitions(cluster):
    """The metadata of each partition, by topic."""
    topics = AdminClient({"bootstrap.servers": bootstrap(cluster), "log_level": 0}).list_topics(timeout=TIMEOUT).topics
    return {name: list(topic.partitions.values()) for name, topic in topics.items()}


def replicas_per_broker(cluster, topic):
    return Counter(broker for partition in partitions(cluster)[topic] for broker in partition.replicas)


def wait_in_sync(cluster):
    def in_sync():
        return all(len(one.isrs) == len(one.replicas) for topic in partitions(cluster).values() for one in topic)

    wait_for("all replicas", in_sync)


def tasks(cluster):
    return {instance.task for instance in cluster.instances("kafka")}


def commit_and_abort(servers, value):
    producer = Producer({"bootstrap.servers": servers, "transactional.id": "tests", "log_level": 0})
    producer.init_transactions(TIMEOUT)
    for record, finish in [("aborted", producer.abort_transaction), (value, producer.commit_transaction)]:
        producer.begin_transaction()
        send(producer, "orders", record)
        finish()


def values(servers, topic):
    return sorted(value for _, value in read(servers, topic))


def test_one_broker(start_cluster):
    cluster = start_cluster(agents=1)
    for options, message in [
        ({"brokers": 1, "controllers": 3}, "at least as many brokers"),
        ({"topics": ["a;b"]}, "is not NAME or NAME:PARTITIONS"),
        ({"topics": ["a:0"]}, "is not NAME or NAME:PARTITIONS"),
        ({"settings": {"node.id": 1}}, "sets node.id itself"),
    ]:
        with pytest.raises(RuntimeError, match=message):
            cluster.install("kafka", **options)

    output = cluster.install("kafka", brokers=1, topics=["orders"], **small_brokers())
    servers = bootstrap(cluster)
    assert f"bootstrap.servers={servers}" in output
    commit_and_abort(servers, "first")

    # Two new controllers would outvote the one that has the metadata.
    with pytest.raises(RuntimeError, match="controllers cannot change from 1 to 3"):
        cluster.upgrade("kafka", brokers=3)

    before = tasks(cluster)
    cluster.upgrade("kafka", topics=["orders", "more.orders:2"])
    assert len(partitions(cluster)["more.orders"]) == 2
    assert tasks(cluster) == before

    cluster.run("package", "remove", "kafka")
    cluster.install("kafka", brokers=1, **small_brokers())
    commit_and_abort(servers, "second")
    wait_for("both commits", lambda: len(values(servers, "orders")) >= 2)
    assert values(servers, "orders") == ["first", "second"]


def test_no_acknowledged_write_is_lost(start_cluster):
    cluster = start_cluster(agents=4)
    cluster.install("kafka", topics=["events:4", "orders"], **small_brokers())
    servers = bootstrap(cluster)
    assert replicas_per_broker(cluster, "events") == {0: 4, 1: 4, 2: 4}
    commit_and_abort(servers, "first")
    with pytest.raises(RuntimeError, match="brokers must be at least 3"):
        cluster.upgrade("kafka", brokers=2)

    settings = {"bootstrap.servers": servers, "enable.idempotence": True, "compression.type": "zstd", "log_level": 0}
    producer = Producer(settings)
    with Writer(lambda number: send(producer, "events", str(number)), interval=0.1) as writer:
        writer.progress("start")

        victim = cluster.instances("kafka")[partitions(cluster)["events"][0].leader]
        cluster.kill_task(victim.task)
        cluster.wait_ready("kafka", 3, without=victim.task)
        wait_in_sync(cluster)
        writer.progress("killed broker")

        before = tasks(cluster)
        cluster.upgrade("kafka", settings={"log.retention.hours": 100})
        assert before.isdisjoint(tasks(cluster))
        writer.progress("rolling update")

        victim = cluster.instances("kafka")[0]
        with cluster.drained(victim.host):
            wait_for("the drain", lambda: victim.task not in tasks(cluster))
            writer.progress("drain")
            # The gate of another broker refuses meanwhile.
            gate = ["service", "exec", "kafka.1", "--", "bash", "kafka.sh", "gate", 3, "move"]
            with pytest.raises(RuntimeError, match="under-replicated partitions"):
                cluster.run(*gate)
        cluster.wait_ready("kafka", 3, without=victim.task)

        cluster.upgrade("kafka", brokers=4)
        assert replicas_per_broker(cluster, "events") == {0: 3, 1: 3, 2: 3, 3: 3}
        writer.progress("one more broker")

        cluster.upgrade("kafka", brokers=3)
        assert replicas_per_broker(cluster, "events") == {0: 4, 1: 4, 2: 4}
        writer.progress("one broker fewer")

        cluster.run("service", "replace", "kafka.0", "--destroy-volumes", "--wait", 2 * TIMEOUT)
        wait_in_sync(cluster)
        writer.progress("replaced broker")

    assert not writer.errors
    assert sorted(map(int, values(servers, "events"))) == writer.acknowledged
    commit_and_abort(servers, "second")
    wait_for("both commits", lambda: len(values(servers, "orders")) >= 2)
    assert values(servers, "orders") == ["first", "second"]


def plan(assignment, brokers, mode, isr=None, suffix=""):
    """Runs the package's planner on the replicas of each (topic, partition), in the format of `kafka-topics.sh`."""
    lines = [f"Topic: {t}\tTopicId: x\tPartitionCount: {n}" for t, n in Counter(t for t, _ in assignment).items()]
    for (topic, number), replicas in assignment.items():
        ids = ",".join(map(str, replicas))
        lines.append(f"\tTopic: {topic}\tPartition: {number}\tLeader: 0\tReplicas: {ids}\tIsr: {isr or ids}{suffix}")
    command = ["awk", "-v", f"brokers={brokers}", "-v", f"mode={mode}", "-f", PACKAGES / "kafka/plan.awk"]
    # Like the script's here-string, the input ends with a newline even if there are no topics.
    text = "\n".join(lines) + "\n"
    return subprocess.run(command, input=text, capture_output=True, text=True, check=False, timeout=TIMEOUT)


def test_planner_holds_unsafe_stops():
    one = {("t", 0): [0, 1, 3]}
    assert plan({}, 3, "move").returncode == plan(one, 4, "move").returncode == 0
    for result, message in [
        (plan(one, 4, "move", isr="0,1"), "under-replicated partitions: 1, such as t-0"),
        (plan(one, 4, "move", suffix="\tAdding Replicas: \tRemoving Replicas: 3"), "being reassigned: 1"),
        (plan(one, 3, "wait"), "broker 3 still has replicas"),
        (plan(one, 2, "move"), "topic t has 3 replicas"),
    ]:
        assert result.returncode != 0
        assert message in result.stderr
        assert not result.stdout


def test_gate_fills_only_an_empty_broker():
    uneven = {("t", number): [0] for number in range(4)}
    assert len(json.loads(plan(uneven, 2, "move").stdout)["partitions"]) == 2
    assert not plan(uneven, 2, "wait").stdout
    assert not plan(uneven | {("t", 4): [1]}, 2, "move").stdout


@pytest.mark.parametrize("seed", range(30))
def test_planner_evens_out_each_topic(seed):
    generator = random.Random(seed)
    old, new = generator.randint(3, 12), generator.randint(3, 12)
    factors = {f"t{topic}": generator.randint(1, 3) for topic in range(5)}
    assignment = {
        (topic, number): generator.sample(range(old), factor)
        for topic, factor in factors.items()
        for number in range(generator.randint(1, 20))
    }
    result = plan(assignment, new, "balance")
    assert result.returncode == 0, result.stderr
    for move in json.loads(result.stdout)["partitions"] if result.stdout else []:
        assignment[move["topic"], move["partition"]] = move["replicas"]

    for (topic, _), replicas in assignment.items():
        assert len(replicas) == len(set(replicas) & set(range(new))) == factors[topic]
    for topic in factors:
        held = [sum(broker in ids for (t, _), ids in assignment.items() if t == topic) for broker in range(new)]
        assert max(held) - min(held) <= 1
    assert not plan(assignment, new, "balance").stdout

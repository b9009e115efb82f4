"""The examples of Pekko Streams and Kafka Streams, as one pipeline."""

import shutil
from collections import Counter

from cluster import FAST_JVM, ROOT, wait_for
from confluent_kafka import Producer
from homes import build
from kafka_clients import read, send, small_brokers
from load import Writer

EXAMPLES = {"split-lines": "pekko-streams", "count-words": "kafka-streams"}
WORDS = ["ant", "bee", "cat", "dog", "eel", "fox", "gnu"]


def line(number):
    """Returns 0 to 4 words."""
    return ", ".join(WORDS[number * step % len(WORDS)].title() for step in range(number % 5)) + "!"


def test_words_are_counted_once_after_kills(start_cluster):
    jars = {service: build(f"examples/{example}") / f"{service}.jar" for service, example in EXAMPLES.items()}
    cluster = start_cluster(agents=2)
    cluster.install("kafka", brokers=1, topics=["lines", "words", "counts"], **small_brokers())
    (servers,) = cluster.addresses("kafka", "client")
    for service, example in EXAMPLES.items():
        jar = shutil.copy(jars[service], cluster.shared)
        specification = (ROOT / "examples" / example / "service.yaml").read_text()
        specification = specification.replace(f"http://127.0.0.1:8000/{example}/target/{service}.jar", jar)
        cluster.run("service", "run", "-", stdin=specification.replace("exec java", f"exec java {FAST_JVM}"))

    def counts():
        return Counter({word: int(total) for word, total in dict(read(servers, "counts")).items()})

    def expected():
        words = (word.strip(",!").lower() for number in writer.acknowledged[:] for word in line(number).split())
        return Counter(filter(None, words))

    def catch_up():
        target = expected()
        wait_for("the counts", lambda: counts() >= target)

    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True})
    with Writer(lambda number: send(producer, "lines", line(number)), interval=0.1) as writer:
        writer.progress("start")
        catch_up()
        for service, count in [("split-lines", 1), ("count-words", 2)]:
            victim = cluster.wait_ready(service, count)[0]
            cluster.kill_task(victim.task)
            cluster.wait_ready(service, count, without=victim.task)
            writer.progress(f"killed {service}")
            catch_up()

    assert not writer.errors
    catch_up()
    assert counts() == expected()
    assert Counter(word for word, _ in read(servers, "words")) == expected()

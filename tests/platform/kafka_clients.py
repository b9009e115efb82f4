"""Clients of Kafka for tests."""

from collections.abc import Mapping
from contextlib import closing
from typing import Any

from cluster import FAST_JVM, TIMEOUT, wait_for
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from homes import home


def small_brokers() -> dict[str, Any]:
    """Returns options of the package `kafka` for a small and busy machine."""
    return {
        "home": home("kafka"),
        "mem": 768,
        "volume_size": 512,
        "java_options": f"{FAST_JVM} -Dlog.level=WARN",
        "settings": {"offsets.topic.num.partitions": 2, "transaction.state.log.num.partitions": 2},
    }


def send(producer: Producer, topic: str, value: str) -> None:
    """Writes a record, and returns when the brokers have acknowledged it."""
    results: list[KafkaError | None] = []
    producer.produce(topic, value, key=value, on_delivery=lambda error, _: results.append(error))
    while not results:
        producer.flush()
    if results[0]:
        raise KafkaException(results[0])


def read(servers: str, topic: str, security: Mapping[str, Any] | None = None) -> list[tuple[str, str]]:
    """Returns the keys and values of the committed records of a topic, in order within each partition."""
    settings = {**(security or {}), "bootstrap.servers": servers, "group.id": "tests", "enable.auto.commit": False}
    records = []
    with closing(Consumer(settings | {"enable.partition.eof": True, "log_level": 0})) as consumer:
        unread = set(consumer.list_topics(topic, TIMEOUT).topics[topic].partitions)
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in unread])

        def at_end() -> bool:
            for message in consumer.consume(10_000, 0.2):
                if not (error := message.error()):
                    records.append(((message.key() or b"").decode(), (message.value() or b"").decode()))
                elif error.code() == KafkaError._PARTITION_EOF:
                    unread.discard(message.partition())
                else:
                    raise KafkaException(error)
            return not unread

        wait_for(f"the end of {topic}", at_end)
    return records

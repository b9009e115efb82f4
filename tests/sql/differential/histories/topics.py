"""The topics of one history, in a broker that several histories share."""

import json
import uuid
from collections import Counter
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewPartitions, NewTopic

from .cluster import POLL_SECONDS, Cluster, Failure

# The partitions of each sink's topic. With one, the copies keep the order of each source partition.
SINKS = {"copies": 1, "windows": 2, "totals": 2, "states": 2}

Row = tuple[Any, ...]


class Topics:
    def __init__(self, brokers: str, cluster: Cluster) -> None:
        self.brokers = brokers
        self.prefix = f"{uuid.uuid4().hex[:8]}-"
        # For each sink: how often it has written each row, and the last row of each key.
        self.written: dict[str, Counter[Row]] = {sink: Counter() for sink in SINKS}
        self.latest: dict[str, dict[bytes | None, Row]] = {sink: {} for sink in SINKS}
        self._cluster = cluster
        self._config: dict[str, Any] = {"bootstrap.servers": brokers, "log_level": 0}
        self._admin = AdminClient(self._config)
        self._names: set[str] = set()
        for sink, partitions in SINKS.items():
            self.resize(sink, partitions)

        reading = {"isolation.level": "read_committed", "enable.auto.commit": False, "fetch.wait.max.ms": 300}
        self._consumer = Consumer(self._config | reading | {"group.id": self.prefix})
        assigned = [(self.prefix + sink, number) for sink, count in SINKS.items() for number in range(count)]
        self._consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for topic, number in assigned])

    def resize(self, name: str, partitions: int) -> None:
        """Creates a topic, adds partitions, or deletes it if `partitions` is 0."""
        topic = self.prefix + name
        if partitions == 0:
            self._admin.delete_topics([topic])[topic].result()
            self._names.remove(topic)
        elif topic in self._names:
            self._admin.create_partitions([NewPartitions(topic, partitions)])[topic].result()
        else:
            self._admin.create_topics([NewTopic(topic, partitions, 1)])[topic].result()
            self._names.add(topic)

        def is_visible() -> bool:
            return len(self._admin.list_topics(topic, self._cluster.timeout).topics[topic].partitions) == partitions

        self._cluster.wait_for(f"the topic {topic}", is_visible)
        # A new producer uses the new partitions at once.
        self._producer = Producer(self._config | {"max.in.flight": 1, "linger.ms": 0})
        self._producer.list_topics(timeout=self._cluster.timeout)

    def write(self, records: list[tuple[str, int, str, str | None]]) -> None:
        """Writes records, each with its topic, partition, key and value."""
        errors = []
        for name, partition, key, value in records:
            self._producer.produce(
                self.prefix + name, value, key, partition, on_delivery=lambda error, _: errors.append(error)
            )
        if self._producer.flush(self._cluster.timeout) or any(errors):
            raise Failure(f"the test failed to write its input: {errors}")

    def read(self) -> None:
        """Reads the committed records that have arrived."""
        for record in self._consumer.consume(10_000, POLL_SECONDS):
            if record.error():
                raise Failure(f"the test failed to read a sink: {record.error()}")
            sink = str(record.topic()).removeprefix(self.prefix)
            if value := record.value():
                row = tuple(json.loads(value).values())
                self.written[sink][row] += 1
                self.latest[sink][record.key()] = row
            else:
                self.latest[sink].pop(record.key(), None)

    def close(self) -> None:
        self._consumer.close()
        for deletion in self._admin.delete_topics(list(self._names)).values():
            deletion.result()

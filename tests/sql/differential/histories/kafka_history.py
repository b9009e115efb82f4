"""Seeded steps for a job between Kafka topics. Each step has traffic, and many have a change or a fault in it."""

import random
from collections.abc import Callable
from typing import Any

from .kafka_job import WINDOW_MS

TOPICS = ["in0", "in1", "in2"]
PARTITIONS_MAX = 4
OPTIONS: dict[str, list[Any]] = {
    "look_ms": [500, 1_000],
    "buffer_bytes": [1 << 20, 32 << 20],
    "client_id": ["one", "other"],
    "compression": ["none", "gzip", "lz4", "snappy", "zstd"],
    "transactional_id": ["one", "other"],
    "decimal": [".", ","],
    # The name of a sink.
    "copies": ["copies", "renamed"],
}


class KafkaHistory:
    def __init__(self, seed: int, act: Callable[..., bool]) -> None:
        self._random = random.Random(seed)
        self._act = act
        self._has_table = seed % 2 == 0
        self._options = {name: self._random.choice(values) for name, values in OPTIONS.items()}
        self._partitions: dict[str, int] = {}

    def start(self) -> None:
        self._add_partitions()
        self._act("run", self._options | {"workers": self._random.choice([1, 1, 2]), "has_table": self._has_table})
        self._act("check")

    def step(self) -> None:
        weights = {
            self._traffic: 30,
            self._add_partitions: 25,
            self._delete_topic: 9,
            self._savepoint: 13,
            self._return: 9,
            self._change_option: 7,
            self._end_and_resume: 2,
            self._rescale: 2,
            self._kill: 3,
        }
        self._random.choices(list(weights), list(weights.values()))[0]()
        self._events()
        self._act("check")

    def _events(self) -> None:
        pick = self._random.randrange
        partitions = [(topic, number) for topic, count in self._partitions.items() for number in range(count)]
        places = self._random.choices(partitions, k=pick(1, 12))
        self._act("produce", [(*place, pick(5), pick(-3, 4), pick(2, WINDOW_MS)) for place in places])

    def _traffic(self) -> None:
        self._events()
        for _ in range(self._random.randint(1, 3) if self._has_table else 0):
            state = self._random.choice(["new", "packed", "sent", None])
            self._act("set_order", self._random.randint(1, 4), state, self._random.randint(1, 9))

    def _add_partitions(self) -> None:
        if topics := [topic for topic in TOPICS if self._partitions.get(topic, 0) < PARTITIONS_MAX]:
            self._grow(self._random.choice(topics))

    def _grow(self, topic: str) -> None:
        number = self._partitions.get(topic, 0)
        self._partitions[topic] = number + 1
        self._act("resize", topic, number + 1)
        self._act("produce", [(topic, number, 1, 1, WINDOW_MS // 2)])

    def _delete_topic(self) -> None:
        """The job has read the topic to its end. It may come back with one partition, also while the job is stopped."""
        topic = self._random.choice(list(self._partitions))
        is_stopped = self._random.random() < 0.2
        if is_stopped:
            self._act("end", "stop")
        self._act("delete_topic", topic)
        del self._partitions[topic]
        if not self._partitions or self._random.random() < 0.3:
            self._grow(topic)
        if is_stopped:
            self._act("restart")

    def _savepoint(self) -> None:
        self._traffic()
        self._act("savepoint")

    def _return(self) -> None:
        """The table does not change in this step, so even a sink that needs consent must converge."""
        self._events()
        self._act("return_to_savepoint", self._random.randrange(3))
        if self._random.random() < 0.2:
            self._act("kill_worker", 0)

    def _change_option(self) -> None:
        self._traffic()
        name = self._random.choice([name for name in OPTIONS if self._has_table or name != "decimal"])
        self._options[name] = self._random.choice([value for value in OPTIONS[name] if value != self._options[name]])
        self._act("set_option", name, self._options[name])
        if self._random.random() < 0.3:
            self._random.choice([self._end_and_resume, self._kill])()

    def _end_and_resume(self) -> None:
        self._traffic()
        self._act("end", self._random.choice(["stop", "cancel"]))
        self._add_partitions()
        self._act("restart")

    def _rescale(self) -> None:
        self._traffic()
        self._act("rescale", self._random.choice([1, 1, 2, 3]))

    def _kill(self) -> None:
        self._traffic()
        if self._random.random() < 0.2:
            self._act("kill_scheduler")
        else:
            self._act("kill_worker", self._random.randrange(3))

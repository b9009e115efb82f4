"""Compares the sinks of a running job with PostgreSQL, after each step of seeded histories.

Each history has its own server and cluster. The run fails if a sink has a wrong row, if the job stops or restarts
without a cause, or if more than a quarter of the updates are refused. It needs root and Debian's `postgresql`.

With --kafka, the job runs between topics of that broker instead, and is compared with a model.
"""

import argparse
import json
import os
import re
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from . import postgres
from .cluster import Cluster, Failure, Refusal
from .history import History
from .job import Job

REFUSABLE = ["run", "update", "reload", "roll_back"]
REPORTED = [*REFUSABLE, "force_roll_back", "rescale", "kill_worker", "kill_scheduler"]
REPORTED += ["resize", "delete_topic", "set_option", "savepoint", "return_to_savepoint", "consents", "end"]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="differential.histories", description=__doc__)
    parser.add_argument("program", type=Path, help="path of the `proffer` command")
    parser.add_argument("--seed", type=int, default=0, help="first seed")
    parser.add_argument("--histories", type=int, default=40, help="number of seeds")
    parser.add_argument("--steps", type=int, default=50, help="steps of each history")
    parser.add_argument("--jobs", type=int, default=2, help="histories that run at once")
    parser.add_argument("--timeout", type=float, default=90, help="seconds to wait for the result of a step")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="repeat the actions of a failed history")
    parser.add_argument("--kafka", metavar="HOST:PORT", help="a test broker, for histories between its topics")
    return parser.parse_args()


class Trial:
    """One history. Its directory stays after a failure."""

    def __init__(self, options: argparse.Namespace, program: Path, seed: int) -> None:
        self.options = options
        self.seed = seed
        self.directory = program.parent / f"seed-{seed}"
        self.cluster = Cluster(program, self.directory, options.timeout)
        self.counts: Counter[str] = Counter()
        self.refusals: Counter[str] = Counter()
        self.actions: list[str] = []

    def run(self) -> "Trial":
        self.directory.mkdir()
        self.directory.chmod(0o755)
        with self.with_kafka() if self.options.kafka else self.with_postgres() as (self.job, self.history):
            try:
                self.cluster.start()
                self.perform()
            except (Failure, Refusal, postgres.DatabaseError) as failure:
                self.report(failure)
            finally:
                self.cluster.stop()
        self.counts += self.job.counts
        if not self.counts["failures"]:
            shutil.rmtree(self.directory)
            print(f"seed {self.seed} passed", flush=True)
        return self

    @contextmanager
    def with_postgres(self) -> Iterator[tuple[Any, Any]]:
        with postgres.server(self.directory / "postgres") as database:
            yield Job(self.cluster, database), History(self.seed, self.act)
        # The server's log stays, but not its data.
        (self.directory / "postgres/log").rename(self.directory / "postgres.log")
        shutil.rmtree(self.directory / "postgres")

    @contextmanager
    def with_kafka(self) -> Iterator[tuple[Any, Any]]:
        # Only these histories need a package from PyPI.
        from .kafka_history import KafkaHistory
        from .kafka_job import KafkaJob
        from .topics import Topics

        with closing(Topics(self.options.kafka, self.cluster)) as topics:
            yield KafkaJob(self.cluster, topics), KafkaHistory(self.seed, self.act)

    def perform(self) -> None:
        if self.options.replay:
            for line in self.options.replay.read_text().splitlines():
                self.act(*json.loads(line))
            return
        self.history.start()
        for _ in range(self.options.steps):
            self.history.step()
            self.counts["steps"] += 1
        self.act("stop")

    def act(self, action: str, *arguments: Any) -> bool:
        self.actions.append(json.dumps([action, *arguments]))
        kind = action.removesuffix("_idle")
        self.counts[kind] += 1
        try:
            getattr(self.job, action)(*arguments)
        except Refusal as refusal:
            if kind not in REFUSABLE:
                raise
            self.counts[f"refused {kind}"] += 1
            self.refusals[f"{kind}: {generalized(str(refusal))}"] += 1
            return False
        return True

    def report(self, failure: Exception) -> None:
        self.counts["failures"] += 1
        path = self.directory / "history.jsonl"
        path.write_text("".join(f"{action}\n" for action in self.actions))
        checks = [position for position, action in enumerate(self.actions[:-1]) if action.startswith('["check"')]
        step = "".join(f"  {action[:200]}\n" for action in self.actions[max(checks, default=-1) + 1 :])
        repeat = f"repeat it with --seed {self.seed} --histories 1, or with --replay {path}"
        print(f"seed {self.seed}, step {self.counts['steps'] + 1}: {failure}\nthe step:\n{step}{repeat}\n", flush=True)


def generalized(reason: str) -> str:
    """Returns a reason without its names and numbers, so that equal reasons can be counted."""
    # The first step that would lose state, or else the first line.
    cause = reason[max(reason.find("LOSES STATE"), 0) :].splitlines()[0]
    return re.sub(r"`[^`]*`(?:, `[^`]*`)*|\b(?:[otv]\d[\w.-]*|\d+)", "_", cause)[:240]


def main() -> int:
    options, started = arguments(), time.monotonic()
    # As after SIGINT, no further history starts, and the running ones finish and stop their servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="proffer-histories-", dir="/var/tmp")).resolve()
    directory.chmod(0o755)
    # A file that workers can run, and that a build does not replace.
    program = directory / "proffer"
    try:
        os.link(options.program.resolve(), program)
    except OSError:
        shutil.copy(options.program, program)
    seeds = range(options.seed, options.seed + (1 if options.replay else options.histories))
    try:
        with ThreadPoolExecutor(options.jobs) as pool:
            trials = list(pool.map(lambda seed: Trial(options, program, seed).run(), seeds))
    finally:
        program.unlink()
    counts = sum((trial.counts for trial in trials), Counter[str]())
    for reason, count in sum((trial.refusals for trial in trials), Counter[str]()).most_common():
        print(f"{count:5} refused {reason}")
    for command in filter(counts.get, REPORTED):
        print(f"{counts[command]:5} {command}, {counts[f'refused {command}']} refused")
    print(f"{counts['remedies']:5} remedies for a stopped source")
    print(f"{counts['steps']} steps, {counts['failures']} failed histories, {time.monotonic() - started:.0f} s")
    if not counts["failures"]:
        directory.rmdir()
    return int(counts["failures"] > 0 or counts["refused update"] > counts["update"] / 4)


if __name__ == "__main__":
    sys.exit(main())

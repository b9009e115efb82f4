"""One seed: its queries run as one job on the tables, and as another on views of them."""

import os
import random
import re
import shutil
import socket
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import duckdb

from .data import STREAMS, TABLES, VERSIONS, VIEWS, Data, Row, declaration
from .expressions import for_duckdb, for_proffer
from .queries import Queries
from .results import OPERATION, difference, written
from .timed import Timed

# The exit code of a script that the planner refuses.
REJECTED = 5
POLL_SECONDS = 0.2
STEPS = 3


class Mode(NamedTuple):
    """A way to run queries."""

    # The files grow in steps while the job runs. After each step, all changes so far must give the expected rows.
    unbounded: bool = False
    # The job is killed after each step, and continues from its snapshot with another number of workers.
    restarts: bool = False
    # The sinks report changes.
    changes: bool = False
    # The queries are by event time, and the rows span this long.
    seconds: int = 0


MODES = {
    "end": Mode(),
    "changes": Mode(changes=True),
    "live": Mode(unbounded=True, changes=True),
    "restart": Mode(unbounded=True, changes=True, restarts=True),
    "time": Mode(seconds=40),
    # Several batches, so that the watermark moves while they are read.
    "long": Mode(seconds=12_000),
}


@dataclass(frozen=True)
class Settings:
    program: str
    timeout: float
    keep: Path | None


class Verdict(NamedTuple):
    """`right`, `wrong`, `refused` by Proffer or `skipped` by DuckDB."""

    outcome: str
    query: str
    reason: str = ""


def run(settings: Settings, mode: str, seed: int) -> list[Verdict]:
    with tempfile.TemporaryDirectory(prefix="proffer-differential-") as directory:
        return Trial(settings, mode, seed, Path(directory)).run()


class Trial:
    def __init__(self, settings: Settings, mode: str, seed: int, directory: Path) -> None:
        self.settings = settings
        self.name = f"{mode}-{seed}"
        self.mode = MODES[mode]
        self.rng = random.Random(self.name)
        self.directory = directory
        self.data = Data(self.rng, directory / "in")
        # The view through which each job sees its input.
        self.views = {"direct": None, "views": self.rng.choice(VIEWS)}
        # A job with one query reads fewer columns. One with many shares steps.
        count = 20 if self.mode.unbounded else 3 if self.mode.seconds > 1000 else self.rng.choice([1, 5, 20, 20])
        self.queries = {f"q{number}": self.generate() for number in range(count)}
        self.expected: dict[str, list[Row]] = {}
        self.verdicts: list[Verdict] = []
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def generate(self) -> str:
        if self.mode.seconds:
            return Timed(self.rng).query()
        return Queries(self.rng, unbounded=self.mode.unbounded).query(self.rng.choice([0, 0, 1, 1, 2])).text

    def run(self) -> list[Verdict]:
        try:
            for step in range(STEPS if self.mode.unbounded else 1):
                self.step(step)
        finally:
            self.kill()
        return self.verdicts + [Verdict("right", f"{self.name}-{sink}") for sink in self.queries]

    def step(self, step: int) -> None:
        if self.mode.seconds:
            self.data.fill_by_time(self.mode.seconds)
        else:
            self.data.grow(5 if self.mode.unbounded else 10)
        for sink, query in list(self.queries.items()):
            try:
                self.expected[sink] = self.data.expected(for_duckdb(query))
            except duckdb.Error as error:
                self.drop([sink], "skipped", str(error).splitlines()[0])
        if step == 0:
            for job in self.views:
                self.prepare(job)
        for job in self.views:
            if self.queries and job not in self.processes:
                self.start(job)
        for job in self.processes:
            self.check(job)
        if self.mode.restarts:
            self.kill()

    def script(self, job: str, sinks: list[str]) -> str:
        queries = "".join(self.sink(sink) for sink in sinks)
        bounded, timed = not self.mode.unbounded, self.mode.seconds > 0
        used = [name for name in [*STREAMS, *TABLES, VERSIONS] if re.search(rf"\b{name}\b", queries)]
        return "".join(declaration(name, bounded=bounded, timed=timed, view=self.views[job]) for name in used) + queries

    def sink(self, sink: str) -> str:
        options = f"connector = 'files', path = '${{out}}/{sink}', timestamps = 'iso'"
        if self.mode.changes:
            options += f", operation = '{OPERATION}'"
        return f"CREATE SINK {sink} WITH ({options}) AS {for_proffer(self.queries[sink])};\n"

    def command(self, job: str, *arguments: str) -> list[str]:
        values = ["--set", f"in={self.data.directory}", "--set", f"out={self.directory / job}"]
        return [self.settings.program, "stream", *arguments, str(self.directory / f"{job}.sql"), *values]

    def prepare(self, job: str) -> None:
        """Writes the script of a job, without the queries that the planner refuses."""
        if self.plan(job, list(self.queries)) is None:
            return
        for sink in list(self.queries):
            if failure := self.plan(job, [sink]):
                # A view must not change whether a query is accepted.
                is_refusal = failure.returncode == REJECTED and job == "direct"
                self.drop([sink], "refused" if is_refusal else "wrong", failure.stderr.strip().split("\n")[0], job)
        self.plan(job, list(self.queries))

    def plan(self, job: str, sinks: list[str]) -> subprocess.CompletedProcess[str] | None:
        """Returns the failed command if the script cannot be planned."""
        (self.directory / f"{job}.sql").write_text(self.script(job, sinks), encoding="utf-8")
        command, timeout = self.command(job, "plan"), self.settings.timeout
        # `plan` looks for a job of the same name. A port that is bound but not listening keeps it from any cluster.
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            environment = os.environ | {"PROFFER_MASTER": f"127.0.0.1:{closed.getsockname()[1]}"}
            done = subprocess.run(
                command, env=environment, capture_output=True, text=True, timeout=timeout, check=False
            )
        return done if done.returncode else None

    def start(self, job: str) -> None:
        store = ["--store", str(self.directory / f"{job}-store")] if self.mode.unbounded else []
        command = self.command(job, "try", "--workers", self.rng.choice("123"), *store)
        with (self.directory / f"{job}.log").open("w") as log:
            self.processes[job] = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self) -> None:
        while self.processes:
            _, process = self.processes.popitem()
            process.kill()
            process.wait()

    def check(self, job: str) -> None:
        """Waits for the expected rows, and drops the queries that do not give them."""
        process, deadline = self.processes[job], time.monotonic() + self.settings.timeout
        while True:
            try:
                code = process.wait(POLL_SECONDS if self.mode.unbounded else self.settings.timeout)
            except subprocess.TimeoutExpired:
                code = None
            found = {sink: written(self.directory / job / sink) for sink in self.queries}
            wrong = {sink: text for sink, rows in found.items() if (text := difference(rows, self.expected[sink]))}
            if not wrong or code is not None or time.monotonic() > deadline:
                break
        if code != (None if self.mode.unbounded else 0):
            log = (self.directory / f"{job}.log").read_text(encoding="utf-8").strip()
            causes = re.findall(r"^(?:thread .* panicked at .*\n|error).*", log, re.MULTILINE)
            # The failure of one query ends all of them.
            self.drop(list(self.queries), "wrong", f"exit code {code}: {causes[:1]}", job)
            return
        for sink, reason in wrong.items():
            self.drop([sink], "wrong", reason, job)

    def drop(self, sinks: list[str], outcome: str, reason: str, job: str = "direct") -> None:
        """Gives one verdict for these queries, and checks them no further."""
        if not sinks:
            return
        name = f"{self.name}-{sinks[0] if len(sinks) == 1 else 'all'}"
        if self.settings.keep:
            kept = self.settings.keep / outcome / name
            shutil.copytree(self.data.directory, kept / "in", dirs_exist_ok=True)
            (kept / "job.sql").write_text(self.script(job, sinks), encoding="utf-8")
            plain = ";\n".join(for_duckdb(self.queries[sink]) for sink in sinks)
            (kept / "duckdb.sql").write_text(plain, encoding="utf-8")
        self.verdicts.append(Verdict(outcome, name, f"{job}: {reason}"))
        for sink in sinks:
            del self.queries[sink]

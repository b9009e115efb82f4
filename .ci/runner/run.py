"""A run of several stages within a time budget, and its summary."""

import os
import shutil
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from .config import Config, Stage
from .history import FAILED, FIX_TRAILER, LEFT_OUT, History
from .repository import ROOT
from .step import FLAKY_PREFIX, LOGS, Result, Step


class Run:
    def __init__(self, config: Config, cache: Path, budget_minutes: float) -> None:
        self.config = config
        self.cache = cache
        self.history = History(cache)
        self.budget_end = time.monotonic() + 60 * budget_minutes
        # A small budget must not stop the required stages.
        self.deadline = time.monotonic() + 60 * (max(budget_minutes, config.budget_minutes) + config.grace_minutes)
        self.results: list[Result] = []
        self.left_out: list[str] = []

    @property
    def passed(self) -> bool:
        return all(result.passed for result in self.results)

    def execute(self, required: list[Stage], optional: list[Stage]) -> None:
        """Runs the required stages, and then each optional one that is expected to finish within the budget."""
        shutil.rmtree(LOGS, ignore_errors=True)
        LOGS.mkdir(parents=True)
        _set_environment(self.cache)
        stages = required + optional

        needs_build = any(stage.needs_build for stage in stages)
        self._finish(Step("prepare", ".ci/prepare" if needs_build else ".ci/prepare --no-build"))
        if not self.passed:
            self.left_out = [stage.name for stage in stages]
            return

        with ExitStack() as on_exit:
            background: dict[Stage, Step] = {}
            for stage in stages:
                if stage in optional and not self._fits(stage, background, is_first=stage == optional[0]):
                    self.left_out.append(stage.name)
                elif stage.background and len(stages) > 1:
                    background[stage] = Step(stage.name, stage.command, background=True)
                    on_exit.callback(background[stage].stop)
                else:
                    self._finish(Step(stage.name, stage.command))
            for step in background.values():
                self._finish(step)
        # A full cache costs only time.
        subprocess.run([ROOT / ".ci/cache", "save"], check=False)

    def _fits(self, stage: Stage, background: dict[Stage, Step], is_first: bool) -> bool:
        unfinished = sum(other.minutes for other, step in background.items() if step.is_running())
        # Without this, a slow machine that has no cache would never run the longest stages.
        overrun = self.config.grace_minutes / 3 if is_first else 0
        return time.monotonic() + 60 * (stage.expected_minutes(self.cache) + unfinished - overrun) <= self.budget_end

    def _finish(self, step: Step) -> None:
        try:
            result = step.finish(self.deadline)
        finally:
            step.stop()
        self.results.append(result)
        for test in result.flaky:
            self.history.record_flaky(test)

    def record(self, commit: str, failed_before: list[Stage], covers_the_change: bool) -> None:
        """Stores the stages that the commit still needs. A run of named stages only updates an existing record."""
        due = {stage.name: FAILED for stage in failed_before} if covers_the_change else self.history.due_at(commit)
        if due is None:
            return
        for name in self.left_out:
            due.setdefault(name, LEFT_OUT)
        for result in self.results:
            if result.passed:
                due.pop(result.name, None)
            else:
                due[result.name] = FAILED
        self.history.record_due(commit, due)

    def print_summary(self) -> None:
        print()
        for result in self.results:
            print(f"{result.outcome:7} {result.seconds:5.0f} s  {result.name}")
        if self.left_out:
            print(f"left out; to run them: .ci/run {' '.join(self.left_out)}")

        flaky = {test for result in self.results for test in result.flaky} | set(self.history.flaky_tests())
        if flaky:
            print(f"these tests stay listed until a commit message has the line `{FIX_TRAILER}: TEST`")
        for test in sorted(flaky):
            print(FLAKY_PREFIX + test)

        counts = sum((result.counts for result in self.results), Counter[str]())
        print(f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")


def _set_environment(cache: Path) -> None:
    target = ROOT / "target"
    os.environ.update(
        # A skipped test fails, unless tests/skip/allowed.txt lists its reason.
        CI="true",
        PROFFER_CACHE=str(cache),
        PROFFER_TIMES=f"{LOGS}/times.tsv",
        PROFFER_PYTHON=f"{target}/python/bin/python",
        PROFFER_KAFKA=f"{target}/kafka",
        PROFFER_SEAWEEDFS=f"{target}/seaweedfs/bin/weed",
        PATH=f"{os.environ['PATH']}:{target}/linters/bin",
    )
    # The compiler's allocator then uses huge pages, which is faster and takes more memory. Proffer does not read this.
    os.environ.setdefault("MALLOC_CONF", "thp:always,metadata_thp:always")

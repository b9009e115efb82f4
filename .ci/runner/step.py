"""One running command, with its log and its result."""

import os
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from .repository import ROOT

LOGS = ROOT / "target/ci"
FLAKY_PREFIX = "flaky, to be repaired: "
STOP_TIMEOUT_SECONDS = 10
# The kernel may divide the CPU among sessions first (autogroups), so the session needs the lowest priority too.
ON_IDLE_CORES = "{ echo 19 > /proc/self/autogroup; } 2>/dev/null; chrt --idle --pid 0 $$; "
# The closing line of `.ci/test` or of pytest.
COUNTS_LINE = re.compile(r"^=* ?\d+ (?:passed|failed).*$", re.MULTILINE)


@dataclass(frozen=True)
class Result:
    name: str
    outcome: str
    seconds: float
    counts: Counter[str]
    flaky: list[str]

    @property
    def passed(self) -> bool:
        return self.outcome == "ok"


class Step:
    """The output goes through a file. A pipe would stay open for as long as any process that a test has left behind."""

    def __init__(self, name: str, command: str, background: bool = False) -> None:
        self.name = name
        self.log = LOGS / f"{name}.log"
        self.started = time.monotonic()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                ["bash", "-c", ON_IDLE_CORES + command if background else command],
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def is_running(self) -> bool:
        return self.process.poll() is None

    def finish(self, deadline: float) -> Result:
        """Prints the output until the command exits. At the deadline, it stops the command, which is a failure."""
        print(f"\n== {self.name}")
        with self.log.open("rb") as log:
            while self.is_running() and time.monotonic() < deadline:
                with suppress(subprocess.TimeoutExpired):
                    self.process.wait(0.2)
                sys.stdout.buffer.write(log.read())
            timed_out = self.is_running()
            self.stop()
            sys.stdout.buffer.write(log.read())

        if timed_out:
            return self._result("TIMEOUT")
        return self._result("ok" if self.process.returncode == 0 else "FAILED")

    def stop(self) -> None:
        if not self.is_running():
            return
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(self.process.pid, signal.SIGTERM)
            self.process.wait(STOP_TIMEOUT_SECONDS)
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)

    def _result(self, outcome: str) -> Result:
        output = self.log.read_text(errors="replace")
        counts: Counter[str] = Counter()
        for line in COUNTS_LINE.findall(output):
            for number, name in re.findall(r"(\d+) (passed|failed|skipped)", line):
                counts[name] += int(number)
        if outcome != "ok":
            counts["failed"] = max(counts["failed"], 1)
        flaky = re.findall(f"^{FLAKY_PREFIX}(.+)$", output, re.MULTILINE)
        return Result(self.name, outcome, time.monotonic() - self.started, counts, flaky)

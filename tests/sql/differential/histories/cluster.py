"""A `proffer dev` cluster with a streaming scheduler that can be killed."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

POLL_SECONDS = 0.03
# The exit code of a command that the cluster refuses.
REJECTED = 5

T = TypeVar("T")


class Failure(Exception):
    """A defect that a history has found."""


class Refusal(Exception):
    """The reason for which a command was refused."""


class Cluster:
    """Commands run with an ordinary token."""

    def __init__(self, program: Path, directory: Path, timeout: float) -> None:
        self.program = program
        self.directory = directory
        self.timeout = timeout
        self._store = directory / "store"
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("PROFFER_")}
        self._environment["XDG_CONFIG_HOME"] = str(directory / "config")
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._scheduler_token = ""

    def start(self) -> None:
        self._store.mkdir()
        self._store.chmod(0o1733)
        address = self.directory / "masters"
        options = ["--listen=127.0.0.1:0", "--resources=cpus:8;mem:4096", f"--address-file={address}", "--until-eof"]
        self._spawn("dev", f"--dir={self.directory}/cluster", "--no-schedulers", *options)
        self.wait_for("the cluster", address.exists)
        self._environment["PROFFER_MASTER"] = address.read_text().strip()
        self._scheduler_token = self.run("access", "add", "streaming", "--role=data", "--user=nobody").strip()
        token = self.run("access", "add", "data", "--role=data", "--user=nobody").strip()
        self._environment["PROFFER_CREDENTIAL"] = token
        self.restart_scheduler()

    def stop(self) -> None:
        for process in reversed(self._processes.values()):
            process.terminate()
            process.communicate()

    def restart_scheduler(self) -> None:
        """Kills the scheduler with SIGKILL, if there is one, and waits for the next."""
        if former := self._processes.pop("streaming", None):
            former.kill()
            former.communicate()
        options = ["--role=data", "--user=nobody", f"--store={self._store}"]
        self._spawn("streaming", *options, PROFFER_CREDENTIAL=self._scheduler_token)
        self.wait_for("the scheduler", lambda: self._command("stream", "ls").returncode == 0)

    def workers(self) -> set[int]:
        """Returns the process ids of this cluster's workers."""
        found = set()
        for path in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (path / "exe").readlink() == self.program:
                    variables = (path / "environ").read_text(errors="replace").split("\0")
                    assignments = (text for text in variables if text.startswith("PROFFER_STREAM_ASSIGNMENT="))
                    if any(str(self._store) in text for text in assignments):
                        found.add(int(path.name))
        return found

    def kill_worker(self, position: int) -> None:
        """Kills a worker with SIGKILL."""
        workers = sorted(self.wait_for("a worker", self.workers))
        with suppress(ProcessLookupError):
            os.kill(workers[position % len(workers)], signal.SIGKILL)

    def run(self, *arguments: str) -> str:
        """Runs `proffer ARGUMENTS`, and returns its output."""
        done = self._command(*arguments)
        if done.returncode == REJECTED and done.stderr.strip():
            raise Refusal(done.stderr.strip().removeprefix("proffer: "))
        if done.returncode != 0:
            raise Failure(f"`proffer {' '.join(arguments)}` exited with {done.returncode}: {done.stderr.strip()}")
        return done.stdout

    def json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "--output=json"))

    def wait_for(self, what: str, condition: Callable[[], T | None]) -> T:
        deadline = time.monotonic() + self.timeout
        while not (value := condition()):
            if time.monotonic() > deadline:
                raise Failure(f"waited {self.timeout} s for {what}")
            time.sleep(POLL_SECONDS)
        return value

    def _command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [str(self.program), *arguments]
        try:
            return subprocess.run(
                command, env=self._environment, capture_output=True, text=True, timeout=2 * self.timeout, check=False
            )
        except subprocess.TimeoutExpired as error:
            raise Failure(f"`proffer {' '.join(arguments)}` hangs") from error

    def _spawn(self, command: str, *arguments: str, **variables: str) -> None:
        with (self.directory / f"{command}.log").open("a") as log:
            self._processes[command] = subprocess.Popen(
                [str(self.program), command, *arguments],
                env=self._environment | variables,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
            )

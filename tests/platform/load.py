"""A client that writes while a test injects failures."""

import threading
import time
from collections.abc import Callable
from typing import Self

from cluster import wait_for


class Writer:
    """Calls `write(0)`, `write(1)` and so on in a thread. A call that returns is an acknowledged write."""

    def __init__(self, write: Callable[[int], object], interval: float = 0.05) -> None:
        self.acknowledged: list[int] = []
        self.errors: list[Exception] = []
        self._write = write
        self._interval = interval
        self._longest_gap = 0.0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        number = 0
        last = time.monotonic()
        while not self._stop.wait(self._interval):
            try:
                self._write(number)
            except Exception as error:  # noqa: BLE001 - each client library has its own errors
                self.errors.append(error)
            else:
                now = time.monotonic()
                self._longest_gap, last = max(self._longest_gap, now - last), now
                self.acknowledged.append(number)
            number += 1

    def progress(self, step: str, writes: int = 20) -> None:
        """Waits for further acknowledged writes, and prints the longest gap since the previous call."""
        target = len(self.acknowledged) + writes
        try:
            wait_for(f"writes after {step}", lambda: len(self.acknowledged) >= target)
        except TimeoutError as error:
            error.add_note(f"the last error: {self.errors[-1:]}")
            raise
        counts = f"{len(self.acknowledged)} writes acknowledged, {len(self.errors)} failed"
        print(f"{step}: longest gap {self._longest_gap:.1f} s; so far {counts}")
        self._longest_gap = 0

"""The client of a `proffer pool` process."""

import json
import os
import queue
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import IO, Literal, NotRequired, Self, TypedDict, Unpack, cast

from .events import Event, Running, decode

# The pool's limits. It could not report a violation as the end of the worker.
_LINE_BYTES_MAX = 1 << 20
_ID_BYTES_MAX = 128


class PoolError(Exception):
    """The pool has failed to start, or has exited with an error."""


class PoolOptions(TypedDict, total=False):
    """The flags of `proffer pool`. Durations are in seconds. `program` defaults to `$PROFFER`, then to `proffer`."""

    master: str
    context: str
    role: str
    user: str
    revocable: bool
    recover: float
    drain_timeout: float
    elastic: bool
    elastic_notice: float
    spread: bool
    program: str | os.PathLike[str]
    # The environment of the pool process, for example with `PROFFER_CREDENTIAL`; by default this process's.
    environ: Mapping[str, str]


class Volume(TypedDict):
    """The directory `host` of the agent, mounted at `path`."""

    host: str
    path: str
    mode: NotRequired[Literal["ro", "rw"]]


class WorkerOptions(TypedDict, total=False):
    """The optional fields of a `start` request."""

    disk: float | str
    gpus: int
    resources: dict[str, float]
    limits: Mapping[str, float | str]
    env: dict[str, str]
    secrets: dict[str, str]
    ports: list[str]
    image: str
    fetch: list[str]
    files: dict[str, str]
    volumes: list[Volume]
    attributes: dict[str, str]
    constraints: list[list[str]]
    elastic: bool
    batch_priority: bool
    stop_signal: str
    kill_grace_seconds: float


class Pool:
    """A framework that starts and stops workers. Iterate over it for its events. All methods are thread-safe.

    Leaving a `with` block stops the workers, unless the pool has the option `recover`.
    """

    framework_id: str
    # The workers that this pool has taken over from the previous one.
    recovered: list[Running]

    def __init__(self, name: str, **options: Unpack[PoolOptions]) -> None:
        """Starts the pool, and waits until it has subscribed. Raises `PoolError` if it cannot."""
        command = _command(name, options)
        self._recovers = options.get("recover") is not None
        try:
            # In its own session the pool gets no signals from the terminal. It exits when its input closes.
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env=options.get("environ"),
                start_new_session=True,
            )
        except OSError as error:
            raise PoolError(f"failed to run {command[0]}: {error.strerror}; set $PROFFER to its path") from error
        self._input = cast(IO[bytes], self._process.stdin)
        self._input_lock = threading.Lock()
        # None marks the end of the events.
        self._events: queue.SimpleQueue[Event | None] = queue.SimpleQueue()
        self._failure: str | None = None
        self._started = threading.Event()
        self._reader = threading.Thread(target=self._read, name=f"proffer-pool-{name}", daemon=True)
        self._reader.start()
        try:
            self._started.wait()
            self._check()
        except BaseException:
            self._close_input()
            raise

    @property
    def pid(self) -> int:
        """The id of the pool's process."""
        return self._process.pid

    def start(
        self,
        id: str,
        command: str | Sequence[str] | None = None,
        *,
        cpus: float,
        mem: float | str,
        **options: Unpack[WorkerOptions],
    ) -> None:
        """Starts a worker with `mem` MiB. `command` is a shell line, a list of arguments, or None for an image's own.

        Exactly one `Ended` event follows, also if the worker is invalid.
        """
        if not (0 < len(id.encode()) <= _ID_BYTES_MAX and id.isprintable()):
            raise ValueError(f"the id is {id!r}; accepted: 1 to {_ID_BYTES_MAX} bytes of printable characters")
        run = {"command": command} if command is None or isinstance(command, str) else {"argv": list(command)}
        self._send({"type": "start", "id": id, "cpus": cpus, "mem": mem, **run, **options})

    def end(self, id: str) -> None:
        """Stops a worker, or withdraws one that waits. Does nothing if it has already ended."""
        self._send({"type": "end", "id": id})

    def next_event(self, timeout: float | None = None) -> Event | None:
        """Returns the next event, or None after the pool has exited. Raises `TimeoutError` or `PoolError`."""
        try:
            event = self._events.get(timeout=timeout)
        except queue.Empty:
            raise TimeoutError(f"the pool had no event for {timeout} s") from None
        if event is None:
            self._events.put(None)
            self._check()
        return event

    def __iter__(self) -> Iterator[Event]:
        return iter(self.next_event, None)

    def close(self, wait: bool = True) -> None:
        """Stops all workers and removes the framework. Their last events remain to be read."""
        with suppress(PoolError):
            self._send({"type": "close"})
        self.detach(wait)

    def detach(self, wait: bool = True) -> None:
        """Exits the pool. With the option `recover` its workers keep running; otherwise this equals `close`.

        If it waits for the exit, it raises `PoolError` for a pool that has failed.
        """
        self._close_input()
        if wait:
            self._reader.join()
            self._check()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            # A forked child may keep the pool's input open, so closing it is not enough.
            leave = self.detach if self._recovers else self.close
            leave()
        except PoolError:
            if kind is None:
                raise

    def _send(self, request: Mapping[str, object]) -> None:
        line = json.dumps(request, allow_nan=False, ensure_ascii=False).encode()
        if len(line) > _LINE_BYTES_MAX:
            raise ValueError(f"the request has {len(line)} bytes; accepted: up to {_LINE_BYTES_MAX}")
        with self._input_lock, suppress(BrokenPipeError):
            if not self._input.closed:
                self._input.write(line + b"\n")
                self._input.flush()
                return
        raise PoolError(self._failure or "the pool is closed")

    def _close_input(self) -> None:
        with self._input_lock, suppress(BrokenPipeError):
            self._input.close()

    def _check(self) -> None:
        if self._failure is not None:
            raise PoolError(self._failure)

    def _read(self) -> None:
        try:
            with cast(IO[bytes], self._process.stdout) as output:
                for line in output:
                    self._receive(line)
        except (ValueError, LookupError, TypeError) as error:
            self._failure = f"proffer pool wrote an invalid line: {error!r}"
        self._close_input()
        code = self._process.wait()
        if self._failure is None and (code != 0 or not self._started.is_set()):
            self._failure = f"proffer pool exited with status {code}"
        self._started.set()
        self._events.put(None)

    def _receive(self, text: bytes) -> None:
        line = json.loads(text)
        if line["type"] == "ready":
            self.framework_id = line["framework_id"]
            self.recovered = [cast(Running, decode(worker | {"type": "running"})) for worker in line["workers"]]
            self._started.set()
        elif line["type"] == "error" and line["fatal"]:
            self._failure = line["message"]
        elif event := decode(line):
            self._events.put(event)


def _command(name: str, options: PoolOptions) -> list[str]:
    program = options.get("program") or options.get("environ", os.environ).get("PROFFER") or "proffer"
    command = [os.fspath(program), "pool", f"--name={name}"]
    for option, value in options.items():
        flag = "--" + option.replace("_", "-")
        if option not in PoolOptions.__annotations__:
            raise TypeError(f"unknown option of a pool: {option}")
        if option in ("program", "environ") or value is None or value is False:
            continue
        if isinstance(value, bool):
            command.append(flag)
        elif isinstance(value, int | float):
            command.append(f"{flag}={round(value * 1000)}ms")
        else:
            command.append(f"{flag}={value}")
    return command

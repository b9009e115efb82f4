"""The events of a pool."""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any


@dataclass(frozen=True)
class Waiting:
    """The worker has not been placed yet, and `message` says why."""

    id: str
    message: str


@dataclass(frozen=True)
class Running:
    """The worker's process has started. It may not listen on its ports yet."""

    id: str
    host: str
    ports: Mapping[str, int]
    task_id: str


@dataclass(frozen=True)
class Leave:
    """The worker is stopped in `seconds`, at the Unix time `deadline_ms`. `cause` is preemption, drain or maintenance."""

    id: str
    cause: str
    deadline_ms: int
    seconds: float


@dataclass(frozen=True)
class Ended:
    """The last event of a worker. Its id can now be used again."""

    id: str
    reason: str
    message: str
    exit_code: int | None = None


@dataclass(frozen=True)
class Error:
    """The pool has ignored a request, such as a start with the id of an existing worker."""

    message: str


Event = Waiting | Running | Leave | Ended | Error

_TYPES: dict[str, type[Event]] = {
    "waiting": Waiting,
    "running": Running,
    "leave": Leave,
    "ended": Ended,
    "error": Error,
}


def decode(line: Mapping[str, Any]) -> Event | None:
    """Converts a line of the protocol. Types and fields of later releases are ignored."""
    kind = _TYPES.get(line["type"])
    if kind is None:
        return None
    return kind(**{field.name: line[field.name] for field in fields(kind) if field.name in line})

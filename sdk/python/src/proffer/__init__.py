"""A client of `proffer pool`, which starts and stops workers on a Proffer cluster. `proffer.dask` builds on it."""

from .events import Ended, Error, Event, Leave, Running, Waiting
from .pool import Pool, PoolError, PoolOptions, Volume, WorkerOptions

__all__ = [
    "Ended",
    "Error",
    "Event",
    "Leave",
    "Pool",
    "PoolError",
    "PoolOptions",
    "Running",
    "Volume",
    "Waiting",
    "WorkerOptions",
]

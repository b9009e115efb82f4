"""Batch jobs: submit, wait, cancel and retry. Each call runs `proffer job`, so contexts and tokens apply as usual."""

import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, Literal, Self, TypedDict, Unpack

__all__ = ["Failure", "Job", "JobError", "JobFailed", "JobOptions", "JobStatus", "State", "TaskCounts"]

State = Literal["scheduled", "waiting", "running", "cancelling", "succeeded", "failed", "cancelled"]

# The exit code of `proffer job wait` for a run that has not succeeded, and for unclassified errors.
_FAILED = 1


class JobOptions(TypedDict, total=False):
    """The flags that select the cluster and the scheduler. `program` defaults to `$PROFFER`, then to `proffer`."""

    master: str
    context: str
    framework: str
    program: str | os.PathLike[str]
    # The environment of the command, for example with `PROFFER_CREDENTIAL`; by default this process's.
    environ: Mapping[str, str]


@dataclass(frozen=True)
class TaskCounts:
    """Numbers of tasks. The others add up to `total`."""

    total: int
    waiting: int
    running: int
    succeeded: int
    failed: int
    unknown: int
    skipped: int
    cancelled: int


@dataclass(frozen=True)
class Failure:
    """The tasks of a step that failed with one cause, such as `exit code 3`."""

    step: str
    cause: str
    count: int
    # Up to 100 ranges, such as `3,7-9`, followed by `,...` if there are more.
    indices: str
    # The last lines of the first task's output, if they are available.
    output: str | None


@dataclass(frozen=True)
class JobStatus:
    """The status of a run or a schedule. `raw` is the whole output of `proffer job show -o json`."""

    id: str
    state: State
    tasks: TaskCounts
    failures: Sequence[Failure]
    raw: Mapping[str, Any]


class JobError(Exception):
    """A command has failed. `exit_code` is that of `proffer`, or None if it could not be run."""

    def __init__(self, message: str, exit_code: int | None = None) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class JobFailed(JobError):
    """A run has failed or was cancelled."""

    def __init__(self, status: JobStatus) -> None:
        causes = "".join(f"; step {failure.step}: {failure.cause} ({failure.indices})" for failure in status.failures)
        super().__init__(f"{status.id} {status.state}{causes}", _FAILED)
        self.status = status

    def __reduce__(self) -> tuple[type[Self], tuple[JobStatus]]:
        return type(self), (self.status,)


class Job:
    """A run such as `nightly.7`, or a job's name, which means its latest run. It outlives this process."""

    def __init__(self, id: str, **options: Unpack[JobOptions]) -> None:
        """Refers to an existing job. Nothing is requested yet."""
        if unknown := options.keys() - JobOptions.__annotations__.keys():
            raise TypeError(f"unknown option of a job: {min(unknown)}")
        self.id = id
        self._options = options

    def __repr__(self) -> str:
        return f"Job({self.id!r})"

    @classmethod
    def submit(cls, spec: Mapping[str, object] | str | os.PathLike[str], **options: Unpack[JobOptions]) -> Self:
        """Submits a job: a mapping with the fields of a job file, or the path of such a file."""
        job = cls("", **options)
        if isinstance(spec, Mapping):
            text = json.dumps(dict(spec), allow_nan=False, ensure_ascii=False, default=os.fspath)
            job.id = job._run("run", "-", stdin=text).strip()
        else:
            job.id = job._run("run", os.path.abspath(spec)).strip()
        return job

    def status(self) -> JobStatus:
        """Returns the current status."""
        return _decode(json.loads(self._run("show", "--output=json", "--", self.id)))

    def wait(self, timeout: float | None = None) -> JobStatus:
        """Waits until the run has finished, also across failovers, and returns its status.

        Raises `JobFailed` unless all tasks succeeded. After a `TimeoutError` the job keeps running.
        """
        # A schedule may start another run in the meantime.
        run = self if "." in self.id else Job(self.status().id, **self._options)
        try:
            run._run("wait", "--", run.id, timeout=timeout)
        except JobError as error:
            if error.exit_code == _FAILED and (status := run.status()).state in ("failed", "cancelled"):
                raise JobFailed(status) from None
            raise
        return run.status()

    def logs(self, step: str | None = None, index: int | None = None) -> str:
        """Returns the standard output of the selected tasks, as `proffer job logs` prints it."""
        flags = [f"--{name}={value}" for name, value in (("step", step), ("index", index)) if value is not None]
        return self._run("logs", *flags, "--", self.id)

    def cancel(self) -> None:
        """Cancels the run. For a job's name, cancels all its runs and deletes its schedule."""
        self._run("cancel", "--", self.id)

    def retry(self) -> None:
        """Resumes a finished run with its failed, cancelled and skipped tasks."""
        self._run("retry", "--", self.id)

    def _run(self, verb: str, *arguments: str, stdin: str = "", timeout: float | None = None) -> str:
        options = self._options
        program = os.fspath(options.get("program") or options.get("environ", os.environ).get("PROFFER") or "proffer")
        flags = [f"--{name}={value}" for name in ("master", "context", "framework") if (value := options.get(name))]
        try:
            result = subprocess.run(
                [program, "job", verb, *flags, *arguments],
                input=stdin.encode(),
                capture_output=True,
                env=options.get("environ"),
                timeout=timeout,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise TimeoutError(f"{self.id} has not finished within {timeout} s") from None
        except OSError as error:
            raise JobError(f"failed to run {program}: {error.strerror}; set $PROFFER to its path") from error
        if result.returncode != 0:
            # Progress lines may precede the error.
            message = ("\n" + result.stderr.decode(errors="replace")).rpartition("\nproffer: ")[2].strip()
            raise JobError(message or f"proffer job {verb} exited with status {result.returncode}", result.returncode)
        return result.stdout.decode(errors="replace")


def _decode(raw: Mapping[str, Any]) -> JobStatus:
    failures = [
        Failure(
            step=step["name"],
            cause=group["description"],
            count=group["count"],
            indices=group["indices"],
            output=(group["example"] or {}).get("output"),
        )
        for step in raw["steps"]
        for group in step["failures"]
    ]
    tasks = TaskCounts(**{field.name: raw["tasks"][field.name] for field in fields(TaskCounts)})
    return JobStatus(id=raw["id"], state=raw["state"], tasks=tasks, failures=failures, raw=raw)

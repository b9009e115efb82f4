"""Measures the rate and the CPU time of short tasks on one node, for batch jobs and for HyperQueue.

Each system runs `true` many times, in the same number of slots, and keeps each task's output in two files. The time
runs from the submission until all tasks have succeeded. Proffer runs each in a container with
the default isolation, and syncs its state to disk. HyperQueue does neither.

The CPU time is that of all processes, including clients and tasks, but without kernel threads. For Proffer,
`control_cpu_ms` is the part of the master and the jobs scheduler. Each ratio is one of medians.

Every other run reverses the order of the systems, and no files are deleted before the last run. HyperQueue's server
and worker get a new process for each run: the worker forks its process for each task, so within this one it would be
slowed by the memory of the client and of all earlier runs.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from cluster import PROFFER, Cluster
from hyperqueue import Client, Job  # type: ignore

Figures = dict[str, float]

# It runs until its input is closed.
HYPERQUEUE_CLUSTER = """
import sys
from hyperqueue.cluster import LocalCluster, WorkerConfig
with LocalCluster(sys.argv[1], WorkerConfig(cores=int(sys.argv[2]))):
    print("ready", flush=True)
    sys.stdin.read()
"""


def cpu_seconds(root: int) -> float:
    """Returns the CPU time of a process and its descendants, including those that have exited."""
    children = defaultdict(list)
    ticks = {}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            fields = (path / "stat").read_text().rpartition(")")[2].split()
            children[int(fields[1])].append(int(path.name))
            ticks[int(path.name)] = sum(map(int, fields[11:15]))

    def total(pid: int) -> int:
        return ticks[pid] + sum(map(total, children[pid]))

    return total(root) / os.sysconf("SC_CLK_TCK")


def measure(tasks: int, work: Callable[[], object]) -> Figures:
    cpu_before = cpu_seconds(os.getpid())
    started = time.monotonic()
    work()
    elapsed = time.monotonic() - started
    return {"tasks_per_second": tasks / elapsed, "cpu_ms": 1000 * (cpu_seconds(os.getpid()) - cpu_before) / tasks}


def submit_waiting_steps(cluster: Cluster, count: int) -> None:
    """Submits steps of another team, which wait for the only license. The first one keeps it."""
    token = cluster.operator("access", "add", "other", "--role", "other").strip()
    for first in range(0, count, 10):
        steps = [
            {"name": f"step-{number}", "command": "sleep 86400"} for number in range(first, min(first + 10, count))
        ]
        job = {"cpus": 0.1, "mem": 32, "resources": {"licenses": 1}, "steps": steps}
        file = cluster.workspace / "waiting.json"
        file.write_text(json.dumps(job | {"name": f"waiting-{first}"}))
        cluster.run("job", "run", file, env=cluster.env | {"PROFFER_CREDENTIAL": token})


def run_proffer(tasks: int, slots: int, cleanup: ExitStack, program: Path = PROFFER, waiting: int = 0) -> Figures:
    # The waiting steps get half a slot of their own.
    cluster = Cluster(agents=1, resources=f"cpus:{slots + 0.5};mem:{256 * slots + 128};licenses:1", program=program)
    cleanup.callback(cluster.stop)
    submit_waiting_steps(cluster, waiting)
    cluster.run("job", "run", "--name=warm-up", "--wait", "--", "true")

    control = [cluster.pid("master"), cluster.pid("jobs")]
    control_before = sum(map(cpu_seconds, control))
    command = ["job", "run", "--name=short", f"--array=1-{tasks}", "--wait", "--", "true"]
    figures = measure(tasks, lambda: cluster.run(*command))
    figures["control_cpu_ms"] = 1000 * (sum(map(cpu_seconds, control)) - control_before) / tasks
    cluster.terminate()
    return figures


def run_hyperqueue(tasks: int, slots: int, cleanup: ExitStack) -> Figures:
    directory = cleanup.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp"))
    command = [sys.executable, "-c", HYPERQUEUE_CLUSTER, directory, str(slots)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as cluster:
        if "ready\n" not in (cluster.stdout or ()):
            raise RuntimeError("HyperQueue did not start")
        client = Client(directory)
        warm_up = Job(default_workdir=directory)
        warm_up.program(["true"])
        client.wait_for_jobs([client.submit(warm_up)])

        job = Job(default_workdir=directory)
        for _ in range(tasks):
            job.program(["true"])
        submitted = time.time()
        figures = measure(tasks, lambda: client.wait_for_jobs([client.submit(job)]))
    # The client polls only once a second, so the time ends with the last task's files.
    finished = max(path.stat().st_mtime for path in Path(directory).rglob("*.stdout"))
    return figures | {"tasks_per_second": tasks / (finished - submitted)}


def compare(
    tasks: int, slots: int, runs: int, baseline: Path | None = None, waiting: int = 0
) -> dict[str, dict[str, list[float]]]:
    """Returns the values of all runs, by figure and system. Raises an exception if a task fails."""
    systems: dict[str, Callable[[int, int, ExitStack], Figures]] = {"proffer": run_proffer}
    if baseline:
        systems["baseline"] = partial(run_proffer, program=baseline)
    if waiting:
        systems["beside_waiting"] = partial(run_proffer, waiting=waiting)
    systems["hyperqueue"] = run_hyperqueue

    results: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    order = list(systems)
    with ExitStack() as cleanup:
        for _ in range(runs):
            # With an odd number of runs, the peer goes first once more than Proffer.
            order.reverse()
            for name in order:
                # The files of earlier runs must not be written back during this one.
                os.sync()
                for figure, value in systems[name](tasks, slots, cleanup).items():
                    results[figure][name].append(round(value, 2))
                    print(f"{name}: {figure} {value:.2f}", file=sys.stderr)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--slots", type=int, default=64)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--baseline", type=Path, help="also measure this build of proffer")
    parser.add_argument("--waiting", type=int, default=0, help="also measure beside this many steps of another team")
    results = compare(**vars(parser.parse_args()))

    pairs = [("proffer", "hyperqueue"), ("proffer", "baseline"), ("beside_waiting", "proffer")]
    for figure, by_system in results.items():
        medians = {name: statistics.median(values) for name, values in by_system.items()}
        ratios = {f"{a}/{b}": round(medians[a] / medians[b], 2) for a, b in pairs if a in medians and medians.get(b)}
        print(json.dumps({"figure": figure, "runs": by_system, "ratios": ratios}))


if __name__ == "__main__":
    main()

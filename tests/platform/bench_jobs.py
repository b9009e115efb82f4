"""Measures the rate of short tasks on one node, for a batch job and for HyperQueue, in alternating runs.

Each system runs `true` many times, in the same number of slots, and keeps each task's output in two files. The time
runs from the submission until the client knows that all tasks have succeeded. Proffer runs each in a container with
the default isolation, and syncs its state to disk. HyperQueue does neither.
"""

import argparse
import json
import statistics
import tempfile
import time

from cluster import Cluster
from hyperqueue import Job, LocalCluster  # type: ignore
from hyperqueue.cluster import WorkerConfig  # type: ignore


def time_proffer(tasks: int, slots: int) -> float:
    cluster = Cluster(agents=1, resources=f"cpus:{slots};mem:{256 * slots}")
    try:
        cluster.run("job", "run", "--name=warm-up", "--wait", "--", "true")
        started = time.monotonic()
        cluster.run("job", "run", "--name=short", f"--array=1-{tasks}", "--wait", "--", "true")
        return time.monotonic() - started
    finally:
        cluster.stop()


def time_hyperqueue(tasks: int, slots: int) -> float:
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
        LocalCluster(directory, WorkerConfig(cores=slots)) as cluster,
    ):
        client = cluster.client()
        warm_up, job = Job(default_workdir=directory), Job(default_workdir=directory)
        warm_up.program(["true"])
        for _ in range(tasks):
            job.program(["true"])
        client.wait_for_jobs([client.submit(warm_up)])
        started = time.monotonic()
        client.wait_for_jobs([client.submit(job)])
        return time.monotonic() - started


def compare(tasks: int, slots: int, runs: int) -> dict[str, list[int]]:
    """Returns each system's tasks per second in each run. Raises an exception if a task fails."""
    systems = {"proffer": time_proffer, "hyperqueue": time_hyperqueue}
    rates: dict[str, list[int]] = {name: [] for name in systems}
    for _ in range(runs):
        for name, measure in systems.items():
            rates[name].append(round(tasks / measure(tasks, slots)))
    return rates


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--slots", type=int, default=64)
    parser.add_argument("--runs", type=int, default=3)
    arguments = parser.parse_args()
    rates = compare(arguments.tasks, arguments.slots, arguments.runs)
    ratio = statistics.median(rates["proffer"]) / statistics.median(rates["hyperqueue"])
    print(json.dumps({"tasks_per_second": rates, "ratio": round(ratio, 2)}))


if __name__ == "__main__":
    main()

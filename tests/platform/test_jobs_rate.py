"""The short form of the benchmark of batch jobs."""

import pytest
from bench_jobs import compare


@pytest.mark.short
def test_both_systems_finish_their_tasks():
    results = compare(tasks=100, slots=8, runs=1, waiting=10)
    for system in ["proffer", "beside_waiting", "hyperqueue"]:
        assert results["tasks_per_second"][system][0] > 0
        assert results["cpu_ms"][system][0] > 0

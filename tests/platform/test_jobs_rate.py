"""The short form of the benchmark of batch jobs."""

import pytest
from bench_jobs import compare


@pytest.mark.short
def test_both_systems_finish_their_tasks():
    rates = compare(tasks=100, slots=8, runs=1)
    assert rates["proffer"][0] > 0
    assert rates["hyperqueue"][0] > 0

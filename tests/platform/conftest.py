import pytest
from cluster import Cluster

FAILED = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed:
        item.stash[FAILED] = True
    return report


@pytest.fixture
def start_cluster(request):
    """Starts a `Cluster` with the given arguments, and stops it after the test."""

    def start(**arguments):
        cluster = Cluster(**arguments)
        request.addfinalizer(cluster.stop)
        request.addfinalizer(lambda: request.node.stash[FAILED] and cluster.print_logs())
        return cluster

    request.node.stash[FAILED] = False
    return start

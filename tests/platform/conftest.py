import signal

import pytest
from cluster import Cluster
from hosts import Site
from network import Network

FAILED = pytest.StashKey[bool]()

# A terminated run then stops its clusters.
signal.signal(signal.SIGTERM, signal.default_int_handler)
# A shell starts a background job with SIGINT ignored. The programs that tests interrupt would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed:
        item.stash[FAILED] = True
    return report


def stop_later(request, cluster):
    request.addfinalizer(cluster.stop)
    request.addfinalizer(lambda: request.node.stash.get(FAILED, False) and cluster.print_logs())
    return cluster


@pytest.fixture
def start_cluster(request):
    """Starts a `Cluster` with the given arguments, and stops it after the test."""
    return lambda **arguments: stop_later(request, Cluster(**arguments))


@pytest.fixture
def network():
    network = Network()
    yield network
    network.stop()


@pytest.fixture
def start_site(request, network):
    """Starts a `Site` with the given arguments, and stops it after the test. The sites of a test reach each other."""
    return lambda **arguments: stop_later(request, Site(network, **arguments))

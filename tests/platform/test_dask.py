"""Dask on a pool."""

import operator
import subprocess
import sys
import time
from pathlib import Path

import pytest
from cluster import ROOT, wait_for
from distributed import Client, wait
from homes import home
from proffer.dask import ProfferCluster

TIMEOUT = 180


def dask_cluster(cluster, **options):
    defaults = {"host": "127.0.0.1", "memory": "400MiB", "python": str(home("dask") / "bin/python")}
    return ProfferCluster(environ=cluster.env, **defaults | options)


def tasks(cluster):
    return cluster.json("tasks")


def test_an_adaptive_cluster_grows_and_shrinks(start_cluster):
    cluster = start_cluster(agents=2)
    with dask_cluster(cluster) as dask, Client(dask) as client:
        assert dask.scheduler_address.startswith("tls://")
        dask.adapt(minimum=0, maximum=2, target_duration="1s")
        assert not tasks(cluster)
        gate = cluster.shared / "gate"

        def square(number):
            while number > 3 and not gate.exists():
                time.sleep(0.1)
            time.sleep(0.2)
            return number * number

        total = client.submit(sum, client.map(square, range(40)))
        client.wait_for_workers(2, TIMEOUT)
        victim = tasks(cluster)[0]["id"]
        cluster.kill_task(victim)
        wait_for("a replacement", lambda: len({row["id"] for row in tasks(cluster)} - {victim}) == 2, TIMEOUT)
        gate.touch()
        assert total.result(TIMEOUT) == sum(number * number for number in range(40))

        client.cancel(total)
        wait_for("the end of the idle workers", lambda: not tasks(cluster), TIMEOUT)
        assert [row["name"] for row in cluster.json("frameworks")].count("dask") == 1
    assert dask.failure is None
    wait_for("the teardown", lambda: "dask" not in [row["name"] for row in cluster.json("frameworks")], TIMEOUT)


def test_data_survives_a_drain_and_scaling_down(start_cluster):
    cluster = start_cluster(agents=2)
    with dask_cluster(cluster, n_workers=1) as dask, Client(dask) as client:
        client.wait_for_workers(1, TIMEOUT)
        # Dask cannot recompute scattered data, so it survives only if it is moved.
        data = client.scatter(list(range(20)))
        [first] = tasks(cluster)
        with cluster.drained(first["agent_id"]):
            assert client.submit(sum, data).result(TIMEOUT) == 190
            assert first["id"] not in {row["id"] for row in tasks(cluster)}

        dask.scale(2)
        client.wait_for_workers(2, TIMEOUT)
        more = [client.scatter(100 + index, workers=[worker]) for index, worker in enumerate(client.nthreads())]
        wait(more)
        dask.scale(1)
        [last] = wait_for("one worker", lambda: len(rows := tasks(cluster)) == 1 and rows, TIMEOUT)
        assert client.submit(sum, data + more).result(TIMEOUT) == 391

        cluster.kill_task(last["id"])
        wait_for("a replacement", lambda: {row["id"] for row in tasks(cluster)} - {last["id"]}, TIMEOUT)
        assert client.submit(operator.add, 1, 2).result(TIMEOUT) == 3


def test_a_cluster_whose_workers_cannot_start_fails(start_cluster):
    cluster = start_cluster(agents=1)
    with dask_cluster(cluster, python="/no/such/python") as dask, Client(dask, timeout=5) as client:
        future = client.submit(operator.add, 1, 2)
        dask.adapt(maximum=1, interval="100ms")
        with pytest.raises(Exception, match="cancelled"):
            future.result(TIMEOUT)
        assert "workers failed to start" in dask.failure


def test_pip_installs_the_package_from_the_clone(tmp_path):
    subprocess.run([sys.executable, "-m", "venv", tmp_path], check=True)
    python = tmp_path / "bin/python"
    subprocess.run([python, "-m", "pip", "install", "--quiet", f"{ROOT}/sdk/python[dask]"], check=True)
    code = "import proffer.dask, distributed; distributed.Security.temporary(); print(proffer.__path__[0])"
    directory = Path(subprocess.check_output([python, "-I", "-c", code], text=True).strip())
    assert directory.is_relative_to(tmp_path)
    assert (directory / "py.typed").exists()

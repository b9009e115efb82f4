"""Runtimes that size themselves by the limits of their container."""

from pathlib import Path

from homes import home

LIMIT = 512 << 20


def test_a_jvm_node_and_dask_find_their_limits(start_cluster):
    cluster = start_cluster(agents=1)

    def run(*command):
        return cluster.run("run", "--cpus", 1, "--mem", "512MiB", "--", *command)

    settings = run("sh", "-c", "java -XshowSettings:system -XX:+PrintFlagsFinal -version 2>&1")
    assert "Effective CPU Count: 1" in settings
    assert f" MaxHeapSize = {LIMIT // 4} " in " ".join(settings.split())

    assert int(run("node", "-p", "process.constrainedMemory()")) == LIMIT

    script = "import dask.system, distributed.system; print(dask.system.CPU_COUNT, distributed.system.MEMORY_LIMIT)"
    cpus, memory = run(home("dask") / "bin/python", "-c", script).split()
    assert int(memory) == LIMIT
    # With cgroup v1, Dask reads the quota only where `cpu` and `cpuacct` share a hierarchy, as they do under systemd.
    if ":cpu:" not in Path("/proc/self/cgroup").read_text():
        assert int(cpus) == 1

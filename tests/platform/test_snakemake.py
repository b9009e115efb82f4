"""Snakemake runs workflows through `proffer job`, with the profile in examples/snakemake."""

import shutil
import signal
import subprocess

import pytest
from cluster import ROOT, TIMEOUT, Cluster, wait_for
from homes import home

SNAKEFILE = """
rule total:
    input: expand("squares/{number}", number=[3, 4])
    output: "total"
    shell: "cat {input} > {output}"

rule square:
    output: "squares/{number}"
    threads: 2
    resources: mem_mb=512
    shell: "echo $(({wildcards.number} * {wildcards.number})) $JOB_CPUS > {output}"

rule broken:
    output: "never"
    shell: "echo no such sample >&2; exit 3"

rule slow:
    output: "late"
    shell: "touch started; sleep 1000"
"""


@pytest.fixture
def cluster(start_cluster) -> Cluster:
    """A cluster whose shared directory has the workflow and the profile."""
    cluster = start_cluster(agents=2, flags=["--", "--host-volumes=/var/tmp"])
    (cluster.shared / "Snakefile").write_text(SNAKEFILE)
    shutil.copytree(ROOT / "examples/snakemake", cluster.directory / "profile")
    return cluster


def snakemake(cluster: Cluster, target: str) -> subprocess.Popen:
    """Starts Snakemake as the Unix user of the tasks."""
    path = f"{cluster.directory}:/usr/bin:/bin"
    return subprocess.Popen(
        [
            home("snakemake") / "bin/snakemake",
            target,
            f"--profile={cluster.directory}/profile",
            "--seconds-between-status-checks=1",
        ],
        cwd=cluster.shared,
        env=cluster.env | {"PATH": path, "HOME": str(cluster.shared), "XDG_CONFIG_HOME": str(cluster.shared)},
        user="nobody",
    )


@pytest.mark.short
def test_a_workflow_runs_with_the_resources_of_its_rules(cluster):
    assert snakemake(cluster, "total").wait(TIMEOUT) == 0
    assert (cluster.shared / "total").read_text() == "9 2\n16 2\n"
    assert [job["state"] for job in cluster.json("job", "ls")] == ["succeeded"] * 3


def test_a_failure_is_reported_and_an_interrupt_cancels_the_jobs(cluster):
    assert snakemake(cluster, "never").wait(TIMEOUT) == 1
    (failed,) = cluster.json("job", "ls")
    assert failed["state"] == "failed"

    process = snakemake(cluster, "late")
    wait_for("the slow job", (cluster.shared / "started").exists)
    process.send_signal(signal.SIGINT)
    assert process.wait(TIMEOUT) != 0
    wait_for("the cancellation", lambda: cluster.json("job", "ls")[-1]["state"] == "cancelled")

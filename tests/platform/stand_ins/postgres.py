"""Stand-ins for the images of PostgreSQL and postgres_exporter, with Debian's programs."""

from pathlib import Path

from images import PATH, Source, StandIn

HOME = "/usr/lib/postgresql/15"


def _server_files() -> dict[str, Source]:
    # The JIT compiler is left out, because it needs LLVM.
    libraries = (path for path in Path(HOME, "lib").glob("*.so") if not path.name.startswith("llvmjit"))
    directories = map(Path, [f"{HOME}/bin", "/usr/share/postgresql/15", "/usr/share/zoneinfo/Etc"])
    paths = [*libraries, *directories, Path("/usr/share/zoneinfo/UTC")]
    return {str(path): path for path in paths}


STAND_IN = StandIn(
    package="postgres",
    users={"postgres": 999},
    env={"PATH": f"{PATH}:{HOME}/bin", "LANG": "en_US.utf8", "PG_MAJOR": "15", "PGDATA": "/var/lib/postgresql/data"},
    stop_signal="SIGINT",
    tools=("bash", "gzip"),
    paths=_server_files,
    directories={"/var/lib/postgresql/data": "postgres", "/run/postgresql": "postgres"},
)

EXPORTER = StandIn(
    name="quay.io/prometheuscommunity/postgres-exporter:v0.19.1",
    user="nobody",
    entrypoint=["/bin/postgres_exporter"],
    busybox=True,
    paths=lambda: {"/bin/postgres_exporter": Path("/usr/bin/prometheus-postgres-exporter")},
)

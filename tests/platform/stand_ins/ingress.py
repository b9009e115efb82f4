"""A stand-in for the image of HAProxy, which is Debian's slim one."""

from homes import home
from images import Source, StandIn


def paths() -> dict[str, Source]:
    programs = home("haproxy")
    # The program names this directory for its loader and libraries.
    libraries = programs / "lib"
    return {"/usr/local/sbin/haproxy": programs / "sid/sbin/haproxy", str(libraries): libraries}


STAND_IN = StandIn(
    package="ingress",
    user="haproxy",
    users={"haproxy": 99},
    workdir="/var/lib/haproxy",
    entrypoint=("docker-entrypoint.sh",),
    stop_signal="SIGUSR1",
    tools=("bash",),
    paths=paths,
    directories={"/var/lib/haproxy": "haproxy"},
)

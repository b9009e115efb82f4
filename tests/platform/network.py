"""Hosts with their own network namespace and name, on one bridge. They have no route to anywhere else."""

import ctypes
import functools
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cluster import wait_for

# A host's name is a letter and a number below HOSTS_PER_LETTER. Each cluster has a letter, and `x` is for other servers.
LETTERS = "abcx"
HOSTS_PER_LETTER = 40
CLONE_NEWNS = 0x20000


class Network:
    """The test's process is one more host, with the address `client`, and resolves the names of the others."""

    def __init__(self) -> None:
        self._original_hosts = _private_hosts_file()
        self._prefix = f"proffer-platform-{os.getpid()}"
        self._hosts: list[str] = []
        self._letters = iter(LETTERS[:-1])
        self._servers = iter(range(HOSTS_PER_LETTER))
        self._switch = f"{self._prefix}-switch"
        _ip("netns", "add", self._switch)
        _ip("-n", self._switch, "link", "add", "bridge", "up", "type", "bridge")
        number = next(filter(self._claim_subnet, range(256)))
        self._link, self._subnet = f"proffer-net{number}", f"10.78.{number}"
        self.client = f"{self._subnet}.254"
        _ip("-n", self._switch, "link", "set", "client", "master", "bridge", "up")
        _ip("address", "add", f"{self.client}/24", "dev", self._link)
        _ip("link", "set", self._link, "up")
        # Containers copy the file at their start, so it has the hosts that are added later, too.
        names = (f"{letter}{index}" for letter in LETTERS for index in range(HOSTS_PER_LETTER))
        Path("/etc/hosts").write_text(self._original_hosts + "".join(f"\n{self.address(n)} {n}" for n in names) + "\n")

    def _claim_subnet(self, number: int) -> bool:
        """The name of the link reserves the subnet among the tests that run on this machine."""
        link = ["ip", "link", "add", f"proffer-net{number}", "type", "veth", "peer", "client", "netns", self._switch]
        return subprocess.run(link, capture_output=True, check=False).returncode == 0

    def next_letter(self) -> str:
        return next(self._letters)

    def address(self, host: str) -> str:
        return f"{self._subnet}.{LETTERS.index(host[0]) * HOSTS_PER_LETTER + int(host[1:]) + 1}"

    def add(self, host: str = "") -> str:
        """Creates a host, by default one outside the clusters, and returns its name."""
        host = host or f"x{next(self._servers)}"
        namespace = self._namespace(host)
        _ip("netns", "add", namespace)
        self._hosts.append(host)
        _ip("-n", self._switch, "link", "add", host, "type", "veth", "peer", "eth0", "netns", namespace)
        _ip("-n", namespace, "address", "add", f"{self.address(host)}/24", "dev", "eth0")
        _ip("-n", namespace, "link", "set", "lo", "up")
        _ip("-n", namespace, "link", "set", "eth0", "up")
        _ip("-n", self._switch, "link", "set", host, "master", "bridge", "up")
        return host

    def command(self, host: str, *words: object) -> list[str]:
        """Returns a command that runs on a host. Its mounts vanish with its last process."""
        enter = ["nsenter", f"--net=/run/netns/{self._namespace(host)}", "unshare", "--uts", "--mount"]
        named = ["sh", "-c", 'echo "$0" > /proc/sys/kernel/hostname && exec "$@"', host]
        return [*enter, *named, *map(str, words)]

    def start(self, host: str, log: Path, env: dict[str, str], *words: object) -> subprocess.Popen[bytes]:
        with log.open("a") as output:
            command = self.command(host, *words)
            return subprocess.Popen(
                command, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )

    def cut(self, host: str, spared: Iterable[str] = ()) -> None:
        """Silently drops the packets between a host and all addresses but the spared ones."""
        addresses = ", ".join([self.address(host), *spared])
        rules = f"""
            table ip cut {{
                chain in {{ type filter hook input priority -10; iifname eth0 ip saddr != {{ {addresses} }} drop; }}
                chain out {{ type filter hook postrouting priority 0; oifname eth0 ip daddr != {{ {addresses} }} drop; }}
            }}"""
        subprocess.run(self.command(host, "nft", "-f", "-"), input=rules, text=True, check=True)

    def heal(self, host: str) -> None:
        subprocess.run(self.command(host, "nft", "delete", "table", "ip", "cut"), check=True)

    def power_off(self, host: str) -> None:
        """Unplugs a host, so that its peers get no reset, and kills its processes."""
        _ip("-n", self._switch, "link", "set", host, "nomaster")
        namespace = os.stat(f"/run/netns/{self._namespace(host)}")

        def kill() -> bool:
            is_empty = True
            for process in Path("/proc").glob("[0-9]*"):
                with suppress(OSError):
                    if os.path.samestat((process / "ns/net").stat(), namespace):
                        is_empty = False
                        os.kill(int(process.name), signal.SIGKILL)
            return is_empty

        wait_for(f"the processes of {host} to exit", kill)

    def plug_in(self, host: str) -> None:
        _ip("-n", self._switch, "link", "set", host, "master", "bridge")

    def stop(self) -> None:
        for host in self._hosts:
            self.power_off(host)
            _ip("netns", "delete", self._namespace(host))
        _ip("link", "delete", self._link)
        _ip("netns", "delete", self._switch)
        Path("/etc/hosts").write_text(self._original_hosts)

    def _namespace(self, host: str) -> str:
        return f"{self._prefix}-{host}"


@functools.cache
def _private_hosts_file() -> str:
    """Moves this thread into a mount namespace with a copy of /etc/hosts, and returns the file's text."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise OSError(ctypes.get_errno(), "failed to create a mount namespace")
    subprocess.run(["mount", "--make-rslave", "/"], check=True)
    text = Path("/etc/hosts").read_text()
    # A file system of its own, because an unlinked file cannot be mounted again, as containers do.
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["mount", "-t", "tmpfs", "hosts", directory], check=True)
        Path(directory, "hosts").write_text(text)
        subprocess.run(["mount", "--bind", f"{directory}/hosts", "/etc/hosts"], check=True)
        subprocess.run(["umount", directory], check=True)
    return text


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True)

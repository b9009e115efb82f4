"""A cluster on separate hosts, set up as in docs/reference/cluster/manual-setup.md."""

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster import RESOURCES, Cluster, Image, wait_for
from network import Network
from peers import S3, Prometheus

RACKS = 3


class Site(Cluster):
    """The master and the schedulers run on `a0`, and the agents on `a1`, `a2` and so on. A second site has the letter `b`.

    Each agent has the attribute `rack`: r1, r2, r3, r1 and so on. Tasks may mount `shared` as a host volume.
    """

    def __init__(
        self,
        network: Network,
        agents: int = 3,
        resources: str = RESOURCES,
        images: Sequence[Image] = (),
        agent_flags: Sequence[str] = (),
    ) -> None:
        self._prepare(images)
        self.network = network
        # The hosts of the agents, except the lost ones.
        self.hosts: list[str] = []
        self._letter = network.next_letter()
        self._created = 0
        self._servers: dict[str, list[subprocess.Popen[bytes]]] = {}
        self._cgroups = f"proffer-site-{os.getpid()}-{self._letter}"
        self._agent_flags = [f"--resources={resources}", *agent_flags]
        self.master_host = network.add(f"{self._letter}0")
        self.masters = f"{self.master_host}:5050"
        try:
            self._start_master()
            for _ in range(agents):
                self._add_agent()
            self._start_schedulers()
            self._log_in()
            self._wait_for_agents()
            self._retry("service", "ls")
            self._retry("job", "ls")
        except BaseException:
            self.print_logs()
            self.stop()
            raise

    def _start_master(self) -> None:
        work = self._home(self.master_host) / "master"
        work.mkdir(parents=True, mode=0o700)
        key = work / "cluster.key"
        key.touch(0o600)
        key.write_text(self.operator("access", "key"))
        self._serve(self.master_host, "", "master", "--listen=0.0.0.0:5050", f"--work-dir={work}")
        wait_for("the administrator's token", (work / "admin").exists)
        self.operator_env |= {"PROFFER_MASTER": self.masters, "PROFFER_CREDENTIAL": f"@{work}/admin"}
        self._retry("access", "require-auth")
        self._join_token = self.operator("access", "join", "--key", key, "--token").strip()

    def _start_schedulers(self) -> None:
        host = self.master_host
        for name, flags in {
            "services": ["--control=0.0.0.0:8090", "--dns=0.0.0.0:8053"],
            "jobs": ["--control=0.0.0.0:5054", f"--work-dir={self._home(host)}/uploads"],
        }.items():
            token = self.operator("access", "add", name, "--scheduler").strip()
            self._serve(host, token, name, f"--master={self.masters}", f"--role={name}", "--user=nobody", *flags)

    def add_host(self) -> str:
        """Adds an empty host with an agent, and returns its name."""
        host = self._add_agent()
        self._wait_for_agents()
        return host

    def _add_agent(self) -> str:
        self._created += 1
        host = self.network.add(f"{self._letter}{self._created}")
        self.hosts.append(host)
        self._start_agent(host)
        return host

    def rack(self, host: str) -> str:
        return f"r{(int(host[1:]) - 1) % RACKS + 1}"

    def _start_agent(self, host: str) -> None:
        flags = {
            "master": self.masters,
            "join-token": self._join_token,
            "listen": "0.0.0.0:5051",
            "service-dns": f"{self.master_host}:8053",
            "attributes": f"rack:{self.rack(host)}",
            "work-dir": self._home(host) / "work",
            "runtime-dir": self._home(host) / "run",
            "cgroup-root": f"{self._cgroups}-{host}",
            "image-dir": self.image_dir,
            "cni-config-dir": self._home(host) / "cni",
            "host-volumes": self.shared,
            "writable": self.shared,
        }
        replaced = {flag.split("=")[0] for flag in self._agent_flags}
        words = [f"--{name}={value}" for name, value in flags.items() if f"--{name}" not in replaced]
        self._serve(host, "", "agent", *words, *self._agent_flags)

    def _serve(self, host: str, token: str, *words: str) -> None:
        self._home(host).mkdir(parents=True, exist_ok=True)
        env = {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
        env |= {"PROFFER_CREDENTIAL": token} if token else {}
        log = self.directory / f"{host}-{words[0]}.log"
        self._servers.setdefault(host, []).append(self.network.start(host, log, env, self.program, *words))

    def _home(self, host: str) -> Path:
        return self.directory / "state" / f"agent-{host}"

    def _retry(self, *args: str) -> None:
        def succeeds() -> bool:
            self._check_servers()
            with suppress(RuntimeError):
                self.operator(*args)
                return True
            return False

        wait_for(" ".join(args), succeeds)

    def _wait_for_agents(self) -> None:
        def are_active() -> bool:
            self._check_servers()
            return set(self.hosts) <= {row["hostname"] for row in self.json("agents") if row["state"] == "active"}

        wait_for("the agents", are_active)

    def _check_servers(self) -> None:
        for host, servers in self._servers.items():
            if any(server.poll() is not None for server in servers):
                raise ChildProcessError(f"a server on {host} has exited")

    def lose_host(self, host: str) -> None:
        """Cuts a host's power and deletes its disk. The masters are not notified."""
        self._power_off(host)
        self.hosts.remove(host)
        _delete(self._home(host))

    @contextmanager
    def agent_down(self, host: str) -> Iterator[None]:
        """Cuts a host's power, and starts it again after the block."""
        self._power_off(host)
        self.hosts.remove(host)
        yield
        _delete(self._home(host) / "run")
        self.network.plug_in(host)
        self._start_agent(host)
        self.hosts.append(host)
        self._wait_for_agents()

    @contextmanager
    def partitioned(self, host: str) -> Iterator[None]:
        """Cuts a host off from the master and the other agents during the block. The test still reaches it."""
        self.network.cut(host, spared=[self.network.client])
        yield
        self.network.heal(host)

    def _power_off(self, host: str) -> None:
        self.network.power_off(host)
        for server in self._servers.pop(host, []):
            server.wait()
        name = f"{self._cgroups}-{host}"
        roots = [*Path("/sys/fs/cgroup").glob(name), *Path("/sys/fs/cgroup").glob(f"*/{name}")]
        wait_for(f"the removal of the cgroups of {host}", lambda: sum(map(_remove_cgroup, roots)) == len(roots))

    def _cgroup_prefix(self) -> str:
        return f"/{self._cgroups}-"

    def stop(self) -> None:
        """Stops all hosts, and deletes their files. It may be repeated."""
        for host in list(self._servers):
            self._power_off(host)
        _delete(self.directory)

    def s3(self) -> S3:
        """Starts an S3 server that outlives this site's agents, and gives the user its keys."""
        store = S3(self.network, self.directory / "s3")
        self.use_s3(store)
        return store

    def use_s3(self, store: S3) -> None:
        self.env |= store.variables

    def scrape(self, service: str, count: int) -> set[str]:
        """Waits until Prometheus has found and scraped `count` instances, and returns the names of their metrics."""
        directory = Path(tempfile.mkdtemp(prefix="prometheus-", dir=self.directory))
        (directory / "ca.pem").write_text(self.operator("access", "ca"))
        (directory / "token").write_text(self.token)
        configuration = f"""
scrape_configs:
  - job_name: services
    http_sd_configs:
      - url: https://{self.master_host}:8090/v1/discovery/prometheus
        refresh_interval: 5s
        authorization: {{type: Bearer, credentials_file: token}}
        tls_config: {{ca_file: ca.pem, server_name: scheduler.proffer.internal}}
    relabel_configs:
      - {{source_labels: [service], regex: {service}, action: keep}}
"""
        prometheus = Prometheus(self.network, directory, configuration)

        def is_scraped() -> bool:
            found = prometheus.get("query", query="up == 1")
            return bool(found and len(found["result"]) >= count)

        try:
            wait_for(f"{count} targets of {service}", is_scraped)
            return set(prometheus.get("label/__name__/values"))
        except TimeoutError as error:
            error.add_note(f"{prometheus.get('targets')}\n{(directory / 'log').read_text()[-2000:]}")
            raise
        finally:
            prometheus.stop()


def _remove_cgroup(root: Path) -> bool:
    """Kills the processes in a tree of cgroups, and returns true once the tree is gone."""
    for directory, _, _ in os.walk(root, topdown=False):
        with suppress(OSError):
            for pid in Path(directory, "cgroup.procs").read_text().split():
                os.kill(int(pid), signal.SIGKILL)
            os.rmdir(directory)
    return not root.exists()


def _delete(directory: Path) -> None:
    if directory.exists():
        shutil.rmtree(directory)

"""A `proffer dev` cluster, driven through the `proffer` command as a user and an operator would."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol, TypeVar

import manual

ROOT = Path(__file__).resolve().parents[2]
PROFFER = Path(os.environ.get("PROFFER", ROOT / "target/debug/proffer"))
PACKAGES = ROOT / "frameworks/packages/builtin"
# The role of the ordinary token.
ROLE = "data"
# The resources of each agent, whatever the machine has.
RESOURCES = "cpus:4;mem:6144;disk:8192"
# The timeout of every wait, in seconds. JVMs start slowly on two busy cores.
TIMEOUT = 420
# JVM options that spend the least CPU in a short run.
FAST_JVM = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData"

T = TypeVar("T")


def wait_for(what: str, condition: Callable[[], T | None], timeout: float = TIMEOUT, interval: float = 1) -> T:
    """Polls until `condition` returns a true value, and returns that. The delay doubles up to `interval`."""
    deadline = time.monotonic() + timeout
    delay = 0.05
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {timeout} s for {what}")
        time.sleep(delay)
        delay = min(delay * 2, interval)
    return value


class Image(Protocol):
    def add_to(self, image_dir: Path) -> None: ...


@dataclass(frozen=True)
class Instance:
    """An instance of a service."""

    index: int
    task: str
    host: str
    ports: dict[str, int]
    ready: bool
    crash_looping: bool

    def address(self, port: str) -> str:
        return f"{self.host}:{self.ports[port]}"


class Cluster:
    """Commands run with an ordinary token of the role `ROLE`, unless they are an operator's."""

    def __init__(
        self,
        agents: int = 3,
        masters: int = 1,
        resources: str | None = RESOURCES,
        flags: Sequence[str] = (),
        images: Sequence[Image] = (),
        program: Path = PROFFER,
    ) -> None:
        """Starts the cluster. `flags` are further arguments of `proffer dev`. With `resources=None` it has its default."""
        self._prepare(images, program)
        self._log = self.directory / "dev.log"
        options = [f"--agents={agents}", f"--masters={masters}", "--listen=127.0.0.1:0"]
        options += [f"--resources={resources}"] if resources else []
        options += [f"--image-dir={self.image_dir}"] if images else []
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                [str(self.program), "dev", f"--dir={self.directory}/state", *options, *flags],
                env=self.operator_env,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            self.masters = wait_for("the cluster", self._printed_masters)
            self.operator_env["PROFFER_MASTER"] = self.masters
            self._log_in()
        except BaseException:
            self.stop()
            raise

    def _prepare(self, images: Sequence[Image], program: Path = PROFFER) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="proffer-platform-", dir="/var/tmp"))
        self.directory.chmod(0o755)
        # A directory in which tasks may write, on every agent.
        self.shared = self.directory / "shared"
        self.shared.mkdir()
        self.shared.chmod(0o1777)
        # The user's working directory, for the commands of the manual.
        self.workspace = self.directory / "workspace"
        self.workspace.mkdir()
        # Options by package, which `follow` adds to each `package install`.
        self.options: dict[str, dict[str, object]] = {}
        self.image_dir = self.directory / "images"
        self.image_dir.mkdir()
        for image in images:
            image.add_to(self.image_dir)
        # A copy that tasks can run, wherever the clone is.
        self.program = self.directory / "proffer"
        try:
            os.link(program, self.program)
        except OSError:
            shutil.copy(program, self.program)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PROFFER_", "AWS_"))}
        self.operator_env = inherited | {
            "PROFFER": str(self.program),
            "XDG_CONFIG_HOME": str(self.directory / "config"),
        }

    def _log_in(self) -> None:
        self.token = self.operator("access", "add", ROLE, "--role", ROLE).strip()
        # The environment of the user's programs.
        self.env = self.operator_env | {"PROFFER_CREDENTIAL": self.token}

    def _printed_masters(self) -> str | None:
        log = self._log.read_text()
        if self._process.poll() is not None:
            raise RuntimeError(f"proffer dev exited:\n{log}")
        found = re.search(r"export PROFFER_MASTER=(\S+)\n", log)
        return found[1] if found else None

    def pid(self, command: str) -> int:
        """Returns the id of a process of the cluster, such as `master`."""
        return self._child(command)

    def terminate(self) -> None:
        """Stops the cluster and its tasks."""
        self._process.terminate()
        self._process.wait(TIMEOUT)

    def stop(self) -> None:
        """Stops the cluster and its tasks, and deletes its files."""
        self.terminate()
        mounts = (line.split()[1] for line in Path("/proc/mounts").read_text().splitlines())
        for mount in sorted((path for path in mounts if Path(path).is_relative_to(self.directory)), reverse=True):
            subprocess.run(["umount", "--lazy", mount], check=False)
        shutil.rmtree(self.directory)

    def print_logs(self, lines: int = 40) -> None:
        """Prints the recent events, and the end of the output of the latest tasks."""
        outputs = [path for path in self.directory.glob("state/agent-*/work/**/std[eo][ru][rt]") if path.stat().st_size]
        for path in [*self.directory.glob("*.log"), *sorted(outputs, key=lambda path: path.stat().st_mtime)[-16:]]:
            tail = path.read_text(errors="replace").splitlines()[-lines:]
            print(f"--- {path}", *(line[:300] for line in tail), sep="\n", file=sys.stderr)
        with suppress(RuntimeError):
            print(self.operator("events"), file=sys.stderr)

    def run(self, *args: object, stdin: str = "", env: dict[str, str] | None = None) -> str:
        """Runs `proffer ARGS` and returns its output. A failure raises a `RuntimeError` with the message."""
        words = [str(arg) for arg in args]
        result = subprocess.run(
            [str(self.program), *words],
            env=env or self.env,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=3 * TIMEOUT,
            check=False,
        )
        if result.returncode != 0:
            raise RuntimeError(f"proffer {' '.join(words)}: exit {result.returncode}\n{result.stdout}{result.stderr}")
        return result.stdout

    def operator(self, *args: object) -> str:
        return self.run(*args, env=self.operator_env)

    def json(self, *args: object) -> Any:
        return json.loads(self.run(*args, "-o", "json"))

    def install(self, package: str, *args: object, **options: object) -> str:
        """Installs a package and waits for it. The value of an option may be a list or a dictionary."""
        return self.run("package", "install", PACKAGES / package, *args, *_set(options), "--wait", TIMEOUT)

    def upgrade(self, name: str, *args: object, **options: object) -> str:
        return self.run("package", "upgrade", name, *args, *_set(options), "--wait", 2 * TIMEOUT)

    def follow(self, page: str, heading: str, replacements: Mapping[str, str] | None = None) -> str:
        """Runs the commands of a section of the manual in `workspace`, and returns their output.

        Packages come from their directories, with `options`, and each `--wait` is extended to `TIMEOUT`.
        """
        script = manual.script(page, heading, replacements or {})
        script = re.sub(r"--wait (\d+)\b", lambda found: f"--wait {max(int(found[1]), TIMEOUT)}", script)

        def from_directory(found: re.Match[str]) -> str:
            options = _set(self.options.get(found[2], {})) if "install" in found[1] else ()
            return found[1] + shlex.join([str(PACKAGES / found[2]), *options])

        names = "|".join(path.name for path in PACKAGES.iterdir())
        script = re.sub(rf"(package install |package upgrade .*--from )({names})(?![\w/-])", from_directory, script)
        result = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self.workspace,
            env=self.env | {"PATH": f"{self.directory}:{self.env['PATH']}"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=4 * TIMEOUT,
            check=False,
        )
        if result.returncode != 0:
            raise RuntimeError(f"{page}, {heading}: exit {result.returncode}\n{script}{result.stdout}{result.stderr}")
        return result.stdout

    def instances(self, service: str) -> list[Instance]:
        return [
            Instance(
                index=int(row["index"]),
                task=row["task"],
                host=row["host"],
                ports={name: int(port) for name, port in re.findall(r"([a-z0-9-]+)[=:](\d+)", row["ports"])},
                ready=row["ready"],
                crash_looping=row["crash_looping"],
            )
            for row in self.json("service", "show", service)
        ]

    def addresses(self, service: str, port: str) -> list[str]:
        return [instance.address(port) for instance in self.instances(service) if instance.ports]

    def wait_ready(self, service: str, count: int, without: str = "") -> list[Instance]:
        """Waits until `count` instances are ready, none of them with the task `without`."""

        def ready() -> list[Instance] | None:
            instances = self.instances(service)
            if any(instance.crash_looping for instance in instances):
                raise RuntimeError(self.run("service", "show", service))
            found = [instance for instance in instances if instance.ready and instance.task != without]
            return found if len(found) >= count else None

        return wait_for(f"{count} ready instances of {service}", ready)

    def kill_task(self, task: str) -> None:
        """Kills the processes of a running task with SIGKILL."""
        if not self._kill_processes(lambda environment: f"MESOS_TASK_ID={task}" in environment):
            raise RuntimeError(f"task {task} has no process")

    def kill_leader(self) -> None:
        """Kills the leading master with SIGKILL. It does not return."""
        leader = next(row for row in json.loads(self.operator("masters", "ls", "-o", "json")) if row["leads"])
        os.kill(self._child("master", f"--listen={leader['address']}"), signal.SIGKILL)

    def wait_for_leader(self) -> None:
        """Waits until a master leads, and all agents have registered with it."""

        def has_agents() -> bool:
            with suppress(RuntimeError):
                return {row["state"] for row in self.json("agents")} == {"active"}
            return False

        wait_for("a leader with all agents", has_agents)

    @contextmanager
    def agent_down(self, host: str) -> Iterator[None]:
        """Acts like a crash of a machine: its tasks die, and its agent is silent until it restarts after the block."""
        agents = json.loads(self.operator("agents", "-o", "json"))
        agent = next(row for row in agents if row["hostname"] == host)
        tasks = json.loads(self.operator("tasks", "-o", "json"))
        variables = {f"MESOS_TASK_ID={row['id']}" for row in tasks if row["agent_id"] == agent["id"]}
        pid = self._child("agent", f"--listen={agent['address']}")
        os.kill(pid, signal.SIGSTOP)
        try:
            self._kill_processes(lambda environment: not variables.isdisjoint(environment))
            yield
        finally:
            os.kill(pid, signal.SIGKILL)

    @contextmanager
    def drained(self, host: str) -> Iterator[None]:
        """Drains an agent, and reactivates it after the block."""
        self.operator("agents", "drain", host)
        yield
        self.operator("agents", "reactivate", host)

    def _child(self, *arguments: str) -> int:
        children = subprocess.check_output(["pgrep", "--parent", str(self._process.pid)], text=True).split()
        return next(int(pid) for pid in children if set(arguments) <= set(_proc(pid, "cmdline")))

    def _cgroup_prefix(self) -> str:
        arguments = _proc(str(self._child("agent")), "cmdline")
        root = next(word for word in arguments if word.startswith("--cgroup-root=")).partition("=")[2]
        return "/" + root.rpartition("-")[0]

    def _kill_processes(self, matches: Callable[[list[str]], bool]) -> int:
        """Kills the processes of this cluster's containers in which any process has a matching environment."""
        prefix = self._cgroup_prefix()
        pids = (path.name for path in Path("/proc").glob("[0-9]*"))
        cgroups = {pid: cgroup for pid in pids if prefix in (cgroup := _proc(pid, "cgroup")[0])}
        containers = {cgroup for pid, cgroup in cgroups.items() if matches(_proc(pid, "environ"))}
        victims = [int(pid) for pid, cgroup in cgroups.items() if cgroup in containers]
        for pid in victims:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return len(victims)


def _proc(pid: str, file: str) -> list[str]:
    """Returns the NUL-separated fields of a file of a process, or one empty field if the process has exited."""
    try:
        return Path("/proc", pid, file).read_text(errors="replace").split("\0")
    except OSError:
        return [""]


def _set(options: dict[str, object]) -> Iterator[str]:
    for name, value in options.items():
        if isinstance(value, dict):
            yield from _set({f"{name}.{key}": item for key, item in value.items()})
        elif isinstance(value, list):
            yield f"--set={name}={','.join(value)}"
        else:
            yield f"--set={name}={str(value).lower() if isinstance(value, bool) else value}"

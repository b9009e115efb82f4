"""Stand-ins for the official images: their users, paths and environment, with this machine's programs."""

import fcntl
import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import tarfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import Literal

from cluster import PACKAGES
from homes import CACHE, home

JAVA_HOME = "/opt/java/openjdk"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# These are links into /usr, as on Debian.
MERGED = ("bin", "sbin", "lib", "lib64")

# A file or directory of this machine, or the text of a file.
Source = Path | str


@dataclass(frozen=True)
class StandIn:
    """An image with glibc, /bin/sh, coreutils or busybox, sed, grep and tar, and nothing else that is not listed."""

    # The image is named like this package's default, unless it has a `name`.
    package: str = ""
    name: str = ""
    user: str = ""
    # User ids by name. Each user has a group with the same name and id.
    users: Mapping[str, int] = field(default_factory=dict)
    env: Mapping[str, str] = field(default_factory=dict)
    workdir: str = "/"
    entrypoint: Sequence[str] = ()
    stop_signal: str = ""
    # Programs on this machine's PATH, which go to /usr/bin.
    tools: Sequence[str] = ()
    busybox: bool = False
    java: Literal["jre", "jdk"] | None = None
    java_home: str = JAVA_HOME
    # Further contents by path. Programs bring their libraries, and a text that begins with `#!` is executable.
    paths: Callable[[], Mapping[str, Source]] = dict
    # Empty directories, with the name of their owner.
    directories: Mapping[str, str] = field(default_factory=dict)

    @property
    def reference(self) -> str:
        if self.name:
            return self.name
        manifest = (PACKAGES / self.package / "package.yaml").read_text()
        return str(re.findall(r'^  image:.*?default: "?([^",\s]+)', manifest, re.MULTILINE | re.DOTALL)[0])

    def add_to(self, image_dir: Path) -> None:
        """Links the image into an agent's `--image-dir`. It is built only if its description has changed."""
        sources = dict(self.paths())
        if self.java:
            jdk = _which("javac").resolve().parents[1]
            sources[self.java_home] = home("jre") / "jre" if self.java == "jre" else jdk
        description = json.dumps([vars(self) | {"paths": sources}, Path(__file__).read_text()], default=str)
        stem = re.sub(r"\W", "-", self.reference)
        archive = CACHE / f"image-{stem}-{hashlib.sha256(description.encode()).hexdigest()[:12]}.tar"
        CACHE.mkdir(mode=0o755, exist_ok=True)
        with (CACHE / f"image-{stem}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not archive.exists():
                self._write(archive, sources)
        link = image_dir / f"{self.reference}.tar"
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(archive)

    def _write(self, archive: Path, sources: dict[str, Source]) -> None:
        layer, partial = archive.with_suffix(".layer"), archive.with_suffix(".partial")
        self._write_layer(layer, self._base() | dict(_expand(sources)))
        with layer.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        java = {"JAVA_HOME": self.java_home, "PATH": f"{self.java_home}/bin:{PATH}"} if self.java else {}
        settings = {
            "User": self.user,
            "Env": [f"{name}={value}" for name, value in {"PATH": PATH, **java, **self.env}.items()],
            "WorkingDir": self.workdir,
            "Entrypoint": list(self.entrypoint),
            "StopSignal": self.stop_signal,
        }
        config = {"os": "linux", "config": settings, "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]}}
        with tarfile.open(partial, "w") as output:
            output.add(layer, "layer.tar")
            _add_text(output, "config.json", json.dumps(config))
            _add_text(output, "manifest.json", json.dumps([{"Config": "config.json", "Layers": ["layer.tar"]}]))
        layer.unlink()
        partial.rename(archive)

    def _base(self) -> dict[str, Source]:
        users = {"root": 0, "nobody": 65534, **self.users}
        files: dict[str, Source] = {
            "/etc/passwd": "".join(f"{name}:x:{uid}:{uid}::/home/{name}:/bin/sh\n" for name, uid in users.items()),
            "/etc/group": "".join(f"{name}:x:{uid}:\n" for name, uid in users.items()),
            "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
        }
        if self.busybox:
            tools = ["busybox"]
        else:
            listed = map(Path, _output("dpkg", "--listfiles", "coreutils"))
            tools = ["sh", "sed", "grep", "tar", *(path.name for path in listed if path.parent.name == "bin")]
        files |= {f"/usr/bin/{tool}": _which(tool) for tool in [*tools, *self.tools]}
        return files | dict(_expand({"/usr/lib/locale/C.utf8": Path("/usr/lib/locale/C.utf8")}))

    def _write_layer(self, layer: Path, files: dict[str, Source]) -> None:
        files |= {str(path): path for path in _libraries(file for file in files.values() if isinstance(file, Path))}
        files = {_merged(name): source for name, source in files.items()}
        links = {f"/{name}": f"usr/{name}" for name in MERGED}
        if self.busybox:
            applets = (f"/usr/bin/{applet}" for applet in _output("busybox", "--list"))
            links |= {applet: "busybox" for applet in applets if applet not in files}
        owners = {"/tmp": "root", self.workdir: "root", **{f"/usr/{name}": "root" for name in MERGED}}
        owners |= {_merged(name): owner for name, owner in self.directories.items()}
        parents = {str(parent): "root" for name in [*files, *owners] for parent in PurePosixPath(name).parents}
        with tarfile.open(layer, "w", dereference=True) as output:
            for name, owner in sorted((parents | owners).items())[1:]:
                entry = tarfile.TarInfo(name[1:])
                entry.type, entry.mode = tarfile.DIRTYPE, 0o1777 if name == "/tmp" else 0o755
                entry.uid = entry.gid = self.users.get(owner, 0)
                output.addfile(entry)
            for name, source in files.items():
                if isinstance(source, Path):
                    output.add(source, name[1:])
                else:
                    _add_text(output, name[1:], source)
            for name, target in links.items():
                entry = tarfile.TarInfo(name[1:])
                entry.type, entry.linkname = tarfile.SYMTYPE, target
                output.addfile(entry)


def _expand(sources: Mapping[str, Source]) -> Iterator[tuple[str, Source]]:
    """Replaces each directory by its files."""
    for name, source in sources.items():
        if isinstance(source, str) or not source.is_dir():
            yield name, source
            continue
        for directory, _, files in os.walk(source, followlinks=True):
            for path in (Path(directory, file) for file in files):
                if path.is_file() and path.suffix != ".jmod":
                    yield f"{name}/{path.relative_to(source)}", path


def _libraries(files: Iterable[Path]) -> set[Path]:
    """Returns the system's shared libraries that the programs among these files load."""

    def is_program(path: Path) -> bool:
        with path.open("rb") as file:
            return file.read(4) == b"\x7fELF"

    listing = subprocess.run(["ldd", *filter(is_program, files)], capture_output=True, text=True, check=False).stdout
    found = re.findall(r"(?:=> |\t)((?:/usr)?/lib(?:64)?/\S+) \(", listing)
    return {Path(path) for path in found if "/jvm/" not in path}


def _merged(name: str) -> str:
    return f"/usr{name}" if name.split("/")[1] in MERGED else name


def _add_text(archive: tarfile.TarFile, name: str, text: str) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(text.encode()), 0o755 if text.startswith("#!") else 0o644
    archive.addfile(entry, io.BytesIO(text.encode()))


def _which(tool: str) -> Path:
    found = shutil.which(tool, path=PATH) or shutil.which(tool)
    if not found:
        raise FileNotFoundError(f"{tool} is not installed")
    return Path(found)


def _output(*command: str) -> list[str]:
    return subprocess.check_output(command, text=True).split()

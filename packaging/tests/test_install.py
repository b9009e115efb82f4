"""The install script against a local server, as an ordinary user, with tarballs of a stand-in program."""

import hashlib
import io
import os
import shutil
import subprocess
import tarfile
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

SCRIPT = (Path(__file__).parent.parent / "install.sh").read_text()
# Root runs the script as `nobody`.
USER = 65534 if os.getuid() == 0 else None
NEW_TARBALL = "/proffer-2.0-x86_64-linux.tar.gz"


class Server(HTTPServer):
    files: dict[str, bytes]
    # The connection closes in the middle of this file.
    cut_path = ""


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        body = self.server.files.get(self.path)
        if body is None:
            self.send_error(404)
            return
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body[: len(body) // 2] if self.path == self.server.cut_path else body)

    def log_message(self, format: str, *args: object) -> None:
        pass


def tarball(program: str) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
        for path in ["bin/proffer", "lib/unit", "share/proffer/plugin"]:
            member = tarfile.TarInfo(f"proffer/{path}")
            member.size = len(program)
            member.mode = 0o755
            archive.addfile(member, io.BytesIO(program.encode()))
    return buffer.getvalue()


class Install(unittest.TestCase):
    """Each test starts with version 1.0 installed, and version 2.0 on the server."""

    def setUp(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        directory.chmod(0o755)
        self.home = directory / "my home"
        self.home.mkdir()
        if USER is not None:
            shutil.chown(self.home, USER)
        self.prefix = self.home / ".local"
        self.uname = directory / "uname"
        self.set_machine("Linux", "x86_64")

        self.server = self.enterContext(Server(("127.0.0.1", 0), Handler))
        threading.Thread(target=self.server.serve_forever, args=[0.01]).start()
        self.addCleanup(self.server.shutdown)
        self.address = f"http://127.0.0.1:{self.server.server_port}"
        self.script = SCRIPT.replace("from=''", f"from='{self.address}'")
        self.copy = self.home / "copy"
        self.script = self.script.replace("copy=/usr/local/bin/proffer", f"copy='{self.copy}'")

        self.publish("1.0")
        self.assert_installs("1.0 x86_64")
        self.publish("2.0")

    def set_machine(self, system: str, machine: str) -> None:
        self.uname.write_text(f'#!/bin/sh\nif [ "$1" = -s ]; then echo {system}; else echo {machine}; fi\n')
        self.uname.chmod(0o755)

    def publish(self, version: str, exit_code: int = 0) -> None:
        self.server.files = {"/SHA256SUMS": b""}
        for machine in ["aarch64", "x86_64"]:
            name = f"proffer-{version}-{machine}-linux.tar.gz"
            body = tarball(f"#!/bin/sh\necho {version} {machine}; exit {exit_code}\n")
            self.server.files[f"/{name}"] = body
            self.server.files["/SHA256SUMS"] += f"{hashlib.sha256(body).hexdigest()}  {name}\n".encode()

    def shell(self, script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["sh", "-s", "--", *arguments],
            input=script,
            env={"HOME": str(self.home), "PATH": f"{self.uname.parent}:/usr/bin:/bin"},
            cwd=self.home,
            user=USER,
            group=USER,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def contents(self) -> dict[Path, bytes | None]:
        return {path: path.read_bytes() if path.is_file() else None for path in self.home.rglob("*")}

    def assert_installs(self, version: str, *arguments: str) -> str:
        result = self.shell(self.script, *arguments)
        self.assertEqual((result.returncode, result.stderr), (0, ""))
        self.assertEqual(subprocess.check_output([self.prefix / "bin/proffer"], text=True).strip(), version)
        paths = sorted(str(path.relative_to(self.prefix)) for path in self.prefix.rglob("*"))
        self.assertEqual(paths, ["bin", "bin/proffer", "share", "share/proffer", "share/proffer/plugin"])
        return result.stdout

    def assert_fails_and_changes_nothing(self, message: str, *arguments: str) -> None:
        before = self.contents()
        result = self.shell(self.script, *arguments)
        self.assertNotEqual(result.returncode, 0)
        self.assertIn(message, result.stderr.lower())
        self.assertEqual(self.contents(), before)

    def test_the_printed_command_puts_the_program_on_the_path(self) -> None:
        command = self.assert_installs("2.0 x86_64").split("on your PATH: ")[1].splitlines()[0]
        self.assertEqual(self.shell(f"{command}; proffer").stdout, "2.0 x86_64\n")

    def test_an_upgrade_replaces_a_running_program(self) -> None:
        program = shutil.copyfile("/bin/cat", self.prefix / "bin/proffer")
        with subprocess.Popen(["cat"], executable=program, stdin=subprocess.PIPE) as running:
            self.assertIn("until you restart them", self.assert_installs("2.0 x86_64"))
        self.assertEqual(running.returncode, 0)

    def test_the_printed_command_replaces_the_running_copy_of_the_units(self) -> None:
        shutil.copy("/bin/cat", self.copy)
        with subprocess.Popen(["cat"], executable=self.copy, stdin=subprocess.PIPE):
            command = self.assert_installs("2.0 x86_64").split("run as root: ")[1].splitlines()[0]
            self.assertEqual(self.shell(f"{command} && ./copy").stdout, "2.0 x86_64\n")
        self.assertNotIn("another version", self.assert_installs("2.0 x86_64"))

    def test_the_printed_commands_quote_the_prefix(self) -> None:
        for name in ["a b", "it's=$x\"\\t"]:
            self.prefix = self.home / name
            output = self.assert_installs("2.0 x86_64", f"--prefix={name}")
            export, demo = (line.split(": ")[1] for line in output.splitlines()[-2:])
            self.assertEqual(self.shell(f"{demo}; {export}; proffer").stdout, "2.0 x86_64\n" * 2)

    def test_an_empty_prefix(self) -> None:
        self.assert_fails_and_changes_nothing("needs a directory", "--prefix=")

    def test_a_local_release(self) -> None:
        release = self.home / "my release"
        release.mkdir()
        self.assert_fails_and_changes_nothing("failed to copy", "--from", str(release))
        for path, body in self.server.files.items():
            (release / path[1:]).write_bytes(body)
        self.server.files.clear()
        for source in [str(release), release.name, f"file://{release}", release.as_uri()]:
            self.assert_installs("2.0 x86_64", f"--from={source}")

    def test_a_symbolic_link_in_place_of_the_program(self) -> None:
        program = self.prefix / "bin/proffer"
        program.symlink_to(program.rename(self.home / "target"))
        self.assert_fails_and_changes_nothing("is a symbolic link. remove it")
        program.unlink()
        self.assert_installs("2.0 x86_64")

    def test_the_machine_selects_the_tarball(self) -> None:
        self.set_machine("Linux", "aarch64")
        self.assert_installs("2.0 aarch64")

    def test_an_unknown_machine(self) -> None:
        for system, machine in [("Linux", "riscv64"), ("Darwin", "x86_64")]:
            self.set_machine(system, machine)
            self.assert_fails_and_changes_nothing(f"no download for {system.lower()} on {machine}")

    def test_a_damaged_download(self) -> None:
        # This changes only the timestamp in gzip's header, so tar would not notice.
        body = bytearray(self.server.files[NEW_TARBALL])
        body[4] ^= 1
        self.server.files[NEW_TARBALL] = bytes(body)
        self.assert_fails_and_changes_nothing("does not match its checksum")

    def test_a_cut_download(self) -> None:
        for path in ["/SHA256SUMS", NEW_TARBALL]:
            self.server.cut_path = path
            self.assert_fails_and_changes_nothing("failed to download")

    def test_a_missing_tarball(self) -> None:
        del self.server.files[NEW_TARBALL]
        self.assert_fails_and_changes_nothing("404")

    def test_a_web_page_in_place_of_the_checksums(self) -> None:
        self.server.files["/SHA256SUMS"] = b"<html>Please log in</html>"
        self.assert_fails_and_changes_nothing("lists no tarball for x86_64")

    def test_a_cut_script(self) -> None:
        lines = self.script.splitlines(keepends=True)
        for count in range(lines.index("{\n") + 1, len(lines)):
            self.script = "".join(lines[:count])
            self.assert_fails_and_changes_nothing("syntax error")

    def test_a_program_that_does_not_run(self) -> None:
        self.publish("2.0", exit_code=126)
        self.assert_fails_and_changes_nothing("does not run here")

    def test_one_directory_that_cannot_be_written(self) -> None:
        for directory in ["bin", "share/proffer"]:
            (self.prefix / directory).chmod(0o555)
            self.assert_fails_and_changes_nothing("failed to write")
            (self.prefix / directory).chmod(0o755)

    def test_a_prefix_that_cannot_be_written(self) -> None:
        self.prefix.chmod(0o555)
        self.assert_fails_and_changes_nothing("pass another --prefix")
        self.prefix = self.home / "other"
        self.assert_installs("2.0 x86_64", "--prefix", "other")

    def test_a_script_without_an_address(self) -> None:
        self.script = SCRIPT
        self.assert_fails_and_changes_nothing("pass --from")
        self.assert_installs("2.0 x86_64", "--from", self.address + "/")

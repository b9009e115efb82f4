"""A PostgreSQL server in a directory, and a client for its simple query protocol."""

import os
import shutil
import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

Row = tuple[str | None, ...]

PROTOCOL_VERSION = 3 << 16
SETTINGS = """
wal_level = logical
fsync = off
wal_writer_delay = 10ms
shared_buffers = 16MB
max_replication_slots = 20
max_wal_senders = 20
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
"""


class DatabaseError(Exception):
    pass


class Session:
    """A connection of the superuser. Values are text."""

    def __init__(self, port: int) -> None:
        self.port = port
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self._input = self._socket.makefile("rb")
        self._exchange(b"", struct.pack("!I", PROTOCOL_VERSION) + b"user\0postgres\0application_name\0history\0\0")

    def query(self, text: str) -> list[Row]:
        """Runs statements in one transaction, and returns all their rows."""
        return self._exchange(b"Q", text.encode() + b"\0")

    def close(self) -> None:
        self._input.close()
        self._socket.close()

    def _exchange(self, kind: bytes, body: bytes) -> list[Row]:
        self._socket.sendall(kind + struct.pack("!I", len(body) + 4) + body)
        rows, error = [], None
        while header := self._input.read(5):
            reply, length = struct.unpack("!cI", header)
            data = self._input.read(length - 4)
            if reply == b"D":
                rows.append(tuple(_values(data)))
            elif reply == b"E":
                error = next(field[1:].decode() for field in data.split(b"\0") if field.startswith(b"M"))
            elif reply == b"Z" and error:
                raise DatabaseError(f"{error}, in: {body[:-1].decode()}")
            elif reply == b"Z":
                return rows
        raise DatabaseError(error or "the server closed the connection")


def _values(row: bytes) -> Iterator[str | None]:
    position = 2
    while position < len(row):
        (length,) = struct.unpack_from("!i", row, position)
        position += 4
        yield None if length < 0 else row[position : position + length].decode()
        position += max(length, 0)


@contextmanager
def server(directory: Path) -> Iterator[Session]:
    """Runs the newest server of Debian's packages as the user `postgres`, which needs root."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: int(path.parts[-3])).parent
    directory.mkdir()
    shutil.chown(directory, "postgres")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}

    def run(program: str, *arguments: str) -> None:
        command = [str(programs / program), f"--pgdata={directory}", *arguments]
        subprocess.run(command, user="postgres", cwd=directory, env=environment, stdout=subprocess.DEVNULL, check=True)

    run("initdb", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with (directory / "postgresql.conf").open("a") as file:
        file.write(f"{SETTINGS}port = {port}\n")
    run("pg_ctl", "start", f"--log={directory}/log")
    try:
        with closing(Session(port)) as session:
            yield session
    finally:
        run("pg_ctl", "stop", "--mode=immediate")

"""The package `postgres`, with Debian's postgresql-15."""

import re
from contextlib import closing

import pg8000.native
import pytest
from load import Writer

OPTIONS = {"home": "/usr/lib/postgresql/15", "mem": "256MiB", "volume_size": "256MiB"}


class Database:
    """A client that knows only what `install` printed."""

    def __init__(self, cluster, printed):
        self.host, self.port = re.search(r"postgresql://postgres@(.+):(\d+)/app\n", printed).groups()
        self.password = cluster.run("service", "generated", "postgres", "password").strip()

    def run(self, statement, **parameters):
        with closing(self.connect()) as connection:
            return connection.run(statement, **parameters)

    def connect(self, password=None):
        arguments = {"host": self.host, "port": int(self.port), "database": "app", "timeout": 60}
        return pg8000.native.Connection("postgres", password=password or self.password, **arguments)


@pytest.mark.short
def test_postgres_keeps_its_data_until_it_is_destroyed(start_cluster):
    cluster = start_cluster(agents=2)
    database = Database(cluster, cluster.install("postgres", **OPTIONS))
    with pytest.raises(pg8000.native.DatabaseError, match="password authentication failed"):
        database.connect(password="wrong")
    database.run("create table writes (n int primary key)")

    text = r"""it's "a": #b \n $HOME"""
    with Writer(lambda n: database.run("insert into writes values (:n)", n=n), interval=0.1) as writer:
        writer.progress("install")
        [server] = cluster.instances("postgres")
        cluster.kill_task(server.task)
        [server] = cluster.wait_ready("postgres", 1, without=server.task)
        writer.progress("kill")

        cluster.upgrade("postgres", volume_size="320MiB")
        assert cluster.instances("postgres") == [server]

        # An unlogged table survives only a clean stop, which an idle session must not prevent.
        database.run("create unlogged table unlogged as select 1")
        idle = database.connect()
        cluster.upgrade("postgres", settings={"app.text": text})
        writer.progress("update")
        with pytest.raises(pg8000.native.Error):
            idle.run("select 1")
    assert database.run("table unlogged") == [[1]]
    settings = "select current_setting('app.text'), current_setting('shared_buffers'), current_setting('max_wal_size')"
    assert database.run(settings) == [[text, "64MB", "80MB"]]

    cluster.run("package", "remove", "postgres", "--wait", 120)
    cluster.install("postgres", **OPTIONS)
    assert set(writer.acknowledged) <= {n for [n] in database.run("table writes")}

    cluster.run("package", "remove", "postgres", "--destroy-data", "--wait", 120)
    fresh = Database(cluster, cluster.install("postgres", **OPTIONS))
    assert fresh.run("select to_regclass('writes')") == [[None]]
    assert fresh.password != database.password

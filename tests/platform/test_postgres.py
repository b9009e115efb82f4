"""The package `postgres`, with Debian's PostgreSQL 15 and conda-forge's 17."""

import json
import re
import subprocess
from contextlib import contextmanager, suppress
from urllib.parse import quote

import pg8000.native
import pytest
from cluster import PACKAGES, ROOT, TIMEOUT, wait_for
from load import Writer
from release import released_package
from stand_ins.postgres import EXPORTER, HOME, STAND_IN

PAGE, BACKUPS, STANDBY = (
    "reference/packages/postgres.md",
    "reference/packages/postgres-backups.md",
    "reference/packages/postgres-standby.md",
)
LOCATION = "s3://backups/postgres"
SMALL = {"mem": "256MiB", "volume_size": "256MiB"}
# Room for a restore next to the present data, and for the WAL of several actions.
MEDIUM = {"mem": "256MiB", "volume_size": "640MiB"}


class Database:
    """libpq, with the URL that `connect` prints."""

    def __init__(self, cluster, name="postgres", tls=False):
        self.cluster, self.name = cluster, name
        self.flags = ["--ca-file", cluster.workspace / f"{name} ca.pem"] if tls else []
        self.refresh()

    def refresh(self):
        self.url = self.cluster.run("package", "connect", self.name, *self.flags).strip()

    def of_instance(self, index):
        """Returns the URL of one server, whatever its role."""
        address = self.cluster.instances(self.name)[index].address("sql")
        return re.sub(r"@[^/]+", f"@{address}", self.url).replace("=read-write", "=any")

    def run(self, *statements, url=None, timeout=TIMEOUT):
        command = [f"{HOME}/bin/psql", "-XqAtw", "-v", "ON_ERROR_STOP=1", url or self.url]
        command += [f"--command={statement}" for statement in statements]
        result = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False)
        if result.returncode != 0:
            raise RuntimeError(result.stderr)
        return result.stdout.strip()

    def try_run(self, *statements, url=None):
        with suppress(RuntimeError):
            return self.run(*statements, url=url)

    def writer(self):
        self.run("create table writes (n int primary key)")
        return Writer(lambda n: self.run(f"insert into writes values ({n})", timeout=15), interval=0.3)

    def rows(self):
        return set(map(int, self.run("table writes").split()))

    def check(self, writer, step):
        writer.progress(step, writes=5)
        acknowledged = set(writer.acknowledged)
        assert acknowledged <= self.rows()

    def action(self, *args):
        return self.cluster.run("package", "run", self.name, *args)

    def wait_for_reason(self, text):
        wait_for(f"the reason {text!r}", lambda: text in self.cluster.run("service", "show", self.name))


def now(database):
    return database.run("""select to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')""")


def test_the_first_commands_of_the_page(start_cluster):
    dev = start_cluster(agents=1, resources=None, images=[STAND_IN])
    assert "PostgreSQL 15" in dev.follow(PAGE, "")
    assert "(1 row)" in dev.follow(PAGE, "Connect")


@pytest.mark.short
def test_postgres_keeps_its_data_until_it_is_destroyed(start_site):
    site = start_site(agents=2)
    printed = site.install("postgres", home=HOME, **SMALL)
    host, port = re.search(r"postgresql://postgres@(.+):(\d+)/app\n", printed).groups()
    password = site.run("service", "generated", "postgres", "password").strip()
    assert password not in printed + site.run("package", "show", "postgres")

    def connect(password):
        return pg8000.native.Connection("postgres", password=password, host=host, port=int(port), database="app")

    with pytest.raises(pg8000.native.DatabaseError, match="password authentication failed"):
        connect("wrong")

    database = Database(site)
    text = r"""it's "a": #b \n $HOME"""
    with database.writer() as writer:
        database.check(writer, "install")
        [server] = site.instances("postgres")
        site.kill_task(server.task)
        [server] = site.wait_ready("postgres", 1, without=server.task)
        database.check(writer, "kill")

        # An unlogged table survives only a clean stop, which an idle session must not prevent.
        database.run("create unlogged table unlogged as select 1")
        # Nor may the killed orphan of a session cause a crash recovery.
        site.run("service", "exec", "postgres", "--", "sh", "-c", "sleep 1000 &")
        idle = connect(password)
        site.upgrade("postgres", volume_size="320MiB", settings={"app.text": text})
        database.check(writer, "update")
        with pytest.raises(pg8000.native.Error):
            idle.run("select 1")
    assert database.run("table unlogged") == "1"
    assert database.run("show app.text", "show shared_buffers", "show max_wal_size") == f"{text}\n64MB\n80MB"

    site.run("package", "remove", "postgres", "--wait", TIMEOUT)
    site.install("postgres", home=HOME, **SMALL)
    assert set(writer.acknowledged) <= database.rows()

    site.run("package", "remove", "postgres", "--destroy-data", "--wait", TIMEOUT)
    site.install("postgres", home=HOME, **SMALL)
    assert Database(site).run("select to_regclass('writes') is null") == "t"
    assert site.run("service", "generated", "postgres", "password").strip() != password


def test_a_released_installation_gets_backups_readiness_and_tls(start_site):
    site = start_site(agents=1)
    released = released_package(site, "postgres")
    options = [f"--set={name}={value}" for name, value in (MEDIUM | {"home": HOME}).items()]
    site.run("package", "install", released, *options, "--wait", TIMEOUT)
    Database(site).run("create table notes as select 'old' as note")

    package = ROOT / "frameworks/packages/builtin/postgres"
    with pytest.raises(RuntimeError, match="upgrade without `standby` first"):
        site.upgrade("postgres", "--from", package, standby=True)
    site.upgrade("postgres", "--from", package, metrics=True)
    database = Database(site)
    assert database.run("table notes", "show max_slot_wal_keep_size") == "old\n-1"
    copy = [f"{HOME}/bin/pg_basebackup", "-d", database.url, "-D", site.workspace / "copy", "-c", "fast"]
    subprocess.run(copy, check=True, timeout=TIMEOUT)
    assert "pg_stat_database_xact_commit" in site.scrape("postgres", count=1)

    database.run("alter system set default_transaction_read_only = on", "select pg_reload_conf()")
    database.wait_for_reason("it is read-only")
    database.run("alter system reset default_transaction_read_only", "select pg_reload_conf()")
    site.wait_ready("postgres", 1)

    location = site.workspace / "backups"
    here = {LOCATION: str(location)}
    with pytest.raises(RuntimeError, match="--set archive=true"):
        database.action("archive", "--to", location)
    site.follow(BACKUPS, "Archive the WAL", here)
    database.run("insert into notes values ('kept')")
    time = now(database)
    database.run("insert into notes values ('mistake')")
    with pytest.raises(RuntimeError, match="no WAL of base backup .* was archived after"):
        database.action("restore", "--from", location, f"--set=time={time}")
    database.action("archive", "--to", location)

    # The schedule stops, and the server writes more WAL than the slot may keep.
    time_in_gap = now(database)
    database.run(*["select pg_create_restore_point('x'), pg_switch_wal()"] * 12, "checkpoint")
    assert database.run("select wal_status from pg_replication_slots") == "lost"
    with pytest.raises(RuntimeError, match="the archive has a gap.*run the action `backup`"):
        database.action("archive", "--to", location)
    database.action("backup", "--to", location)
    database.action("archive", "--to", location)

    with pytest.raises(RuntimeError, match="has user data"):
        database.action("restore", "--from", location)
    with pytest.raises(RuntimeError, match="before configured recovery target was reached"):
        database.action("restore", "--from", location, f"--set=time={time_in_gap}", "--set=overwrite=true")
    assert database.run("table notes").split() == ["old", "kept", "mistake"]
    site.follow(BACKUPS, "Restore to a point in time", here | {"2026-03-01T14:30:00Z": time})
    assert database.run("table notes").split() == ["old", "kept"]
    with pytest.raises(RuntimeError, match="run the action `backup`"):
        database.action("archive", "--to", location)

    assert re.search(r"^ t$", site.follow(PAGE, "TLS"), re.MULTILINE)
    with pytest.raises(RuntimeError, match="no encryption"):
        database.run("select 1", url=database.url + "?sslmode=disable")
    with pytest.raises(RuntimeError, match="add --ca-file"):
        database.refresh()

    fill = "fallocate -l $(($(stat -f -c '%a * %S' data/) - 8000000)) data/ballast"
    site.run("service", "exec", "postgres", "--", "sh", "-c", fill)
    database.wait_for_reason("the volume is full")
    site.follow(PAGE, "Readiness", {"4GiB": "768MiB"})
    Database(site, tls=True).run("create table large as select generate_series(1, 500000)")


def test_a_restore_from_a_shared_location_uses_its_own_wal(start_cluster):
    dev = start_cluster(agents=1)
    dev.env["PASSWORD"] = """it's "a" \\b $HOME é\n"""
    dev.install("postgres", home=HOME, archive=True, **MEDIUM)
    dev.install("postgres", "--name=staging", home=HOME, **SMALL)
    with pytest.raises(RuntimeError, match="not reserved by PostgreSQL"):
        dev.upgrade("postgres", users={"postgres": "data/shop-password"})
    dev.follow(PAGE, "Users")
    database = Database(dev)
    location = dev.workspace / "backups"

    def as_shop(statement):
        address = dev.addresses("postgres", "sql")[0]
        return database.run(statement, url=f"postgresql://shop:{quote(dev.env['PASSWORD'])}@{address}/shop")

    def restore(*flags):
        words = [dev.program, "package", "run", "postgres", "restore", "--from", location, "--set=overwrite=true"]
        result = subprocess.run([*words, *flags], env=dev.env, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return result.stderr

    as_shop("create table orders as select 1")
    database.action("backup", "--to", location)
    [base] = (path.name for path in location.iterdir())
    as_shop("insert into orders values (2)")
    database.action("archive", "--to", location)
    Database(dev, "staging").action("backup", "--to", location)

    # A restore does not bring back an old password.
    dev.env["PASSWORD"] = "second"
    dev.run("secret", "put", "data/shop-password", stdin="second")
    dev.run("service", "wait", "postgres")
    assert as_shop("select count(*) from orders") == "2"
    printed = restore("--backup", base)
    assert "warning: this leaves out" in printed
    assert "add --set time=latest" in printed
    assert as_shop("select count(*) from orders") == "1"
    for flags in [[], ["--backup", base, "--set=time=latest"]]:
        as_shop("truncate orders")
        printed = restore(*flags)
        assert "warning" not in printed
        assert as_shop("select count(*) from orders") == "2"

    assert "run the action `backup` now" in printed
    database.action("backup", "--to", location)
    database.action("archive", "--to", location)


def test_postgres_survives_the_loss_of_each_host_and_of_all(start_site):
    site = start_site(agents=4, images=[STAND_IN, EXPORTER])
    site.install("postgres", tls=True, metrics=True, archive=True, **MEDIUM)
    database = Database(site, tls=True)
    store = site.s3()
    for name, value in {"backup-token": site.token, "s3-id": store.access_key, "s3-key": store.secret_key}.items():
        site.run("secret", "put", f"data/{name}", stdin=value)
    # The test starts the job itself, so that no run coincides with the loss of a host.
    rarely = {
        "0 3 * * *": "0 3 29 2 *",
        "* * * * *": "0 4 29 2 *",
        "--schedule": f"--proffer {site.program} --schedule",
    }
    site.follow(BACKUPS, "Schedule both", rarely)

    with database.writer() as writer:
        site.follow(BACKUPS, "Back up")
        site.follow(STANDBY, "Add a standby")
        database.refresh()
        database.check(writer, "a new standby")
        assert "pg_stat_database_xact_commit" in site.scrape("postgres", count=2)
        site.run("job", "start", "postgres-archive", "--wait")
        database.check(writer, "archive")

        site.lose_host(site.instances("postgres")[0].host)
        site.follow(STANDBY, "The primary is lost")
        database.refresh()
        database.check(writer, "the primary's host is lost")
        database.action("archive", "--to", LOCATION)

        site.lose_host(site.instances("postgres")[0].host)
        database.wait_for_reason("package run postgres detach")
        site.follow(STANDBY, "The standby is lost", {"postgres.1": "postgres.0"})
        database.refresh()
        database.check(writer, "the standby's host is lost")
        database.action("archive", "--to", LOCATION)

        # The primary is replaced without a promotion.
        site.add_host()
        site.lose_host(site.instances("postgres")[1].host)
        database.wait_for_reason("promote --set instance=0")
        wait_for("the loss to be noticed", lambda: site.json("service", "ls")[0]["ready"] == "0")
        site.run("service", "replace", "postgres.1", "--destroy-volumes")
        database.wait_for_reason("does not start as an empty primary")
        database.action("promote", "--set=instance=0")
        site.wait_ready("postgres", 2)
        database.refresh()
        database.check(writer, "the last of the first hosts is lost")
    rows = database.rows()
    database.action("archive", "--to", LOCATION)
    for host in list(site.hosts):
        site.lose_host(host)

    other = start_site(agents=2, images=[STAND_IN])
    other.use_s3(store)
    other.options["postgres"] = MEDIUM | {"standby": True}
    names = {"install postgres": "install postgres --name shop", "run postgres": "run shop"}
    other.follow(BACKUPS, "Restore", names)
    restored = Database(other, "shop")
    assert restored.rows() == rows
    other.wait_ready("shop", 2)
    assert restored.run("select count(*) from writes", url=restored.of_instance(1)) == str(len(rows))


@contextmanager
def capture(site, index, *flags):
    """Runs a streaming job that follows the table `shops` of one instance, and yields a function for its output."""
    server = site.instances("postgres")[index]
    script, log = site.workspace / "shops.sql", site.workspace / "shops.log"
    script.write_text(f"""
        CREATE TABLE shops (name VARCHAR PRIMARY KEY)
        WITH (connector = 'postgres', host = '{server.host}', port = {server.ports["sql"]}, database = 'app',
              user = 'postgres', password_env = 'PGPASSWORD', table = 'shops', slot = 'shops');
        CREATE SINK names WITH (connector = 'print') AS SELECT name FROM shops;
    """)
    env = site.env | {"PGPASSWORD": site.run("service", "generated", "postgres", "password").strip()}
    command = [site.program, "stream", "try", script, "--store", site.workspace / "store", *flags]
    with log.open("w") as output, subprocess.Popen(command, env=env, stdout=output, stderr=output) as job:
        try:
            yield lambda text: wait_for(f"{text} from the job", lambda: text in log.read_text())
        finally:
            job.kill()
            print(log.read_text())


def test_a_promotion_fences_the_old_primary(start_site):
    site = start_site(agents=3)
    site.install("postgres", home="/opt/postgresql-17", standby=True, **MEDIUM)
    site.follow(PAGE, "Capture changes")
    database = Database(site)
    url = "postgresql://postgres@{{service.postgres.sql.all}}/app?target_session_attrs=read-write&connect_timeout=5"
    env = {"DATABASE_URL": url, "PGPASSWORD": site.run("service", "generated", "postgres", "password").strip()}
    client = {"id": "client", "argv": ["sleep", "100000"], "env": env}
    site.run("service", "run", "-", "--wait", TIMEOUT, stdin=json.dumps(client))

    database.run("create table shops (name text primary key)", "insert into shops values ('loaded')")
    with capture(site, 0) as expect:
        expect("loaded")
        database.run("insert into shops values ('followed')")
        expect("followed")
        confirmed = f"select confirmed_flush_lsn >= '{database.run('select pg_current_wal_lsn()')}'"
        slot = "from pg_replication_slots where slot_name = 'shops'"
        wait_for("a snapshot of the job", lambda: database.run(f"{confirmed} {slot}") == "t")

    with database.writer() as writer:
        database.check(writer, "install")
        site.follow(STANDBY, "Switch over")
        database.check(writer, "switch over")
        site.follow(STANDBY, "Switch over")
        insert = f"""{HOME}/bin/psql "$DATABASE_URL" -c "insert into shops values ('promoted')" """
        site.run("service", "exec", "client", "--", "sh", "-c", insert)
        site.run("service", "stop", "client")
        site.wait_ready("postgres", 2)
        with pytest.raises(RuntimeError, match="promote --set instance=0"):
            site.upgrade("postgres", standby=False)

        with capture(site, 1) as expect:
            expect("reload")
        with capture(site, 1, "--reload", "shops") as expect:
            expect("promoted")

        old_url, old_host = database.of_instance(1), site.instances("postgres")[1].host
        with site.partitioned(old_host):
            database.action("promote", "--set=instance=0")
            with pytest.raises((RuntimeError, subprocess.TimeoutExpired)):
                database.run("insert into writes values (-1)", url=old_url, timeout=30)
            # Not even a client that overrides the read-only mode gets a commit.
            read_only = "show default_transaction_read_only"
            wait_for("the old primary to be read-only", lambda: database.try_run(read_only, url=old_url) == "on")
            with pytest.raises((RuntimeError, subprocess.TimeoutExpired)):
                database.run("begin read write; insert into writes values (-2); commit", url=old_url, timeout=3)
            database.check(writer, "the primary is partitioned")
        wait_for(
            "the old primary to rejoin", lambda: database.try_run("select pg_is_in_recovery()", url=old_url) == "t"
        )
        site.wait_ready("postgres", 2)
        database.check(writer, "the partition ends")
        assert database.run("select count(*) from writes where n < 0", url=old_url) == "0"

        # The standby misses writes, and returns only when the primary is down.
        primary, standby = (instance.host for instance in site.instances("postgres"))
        with site.agent_down(standby):
            database.action("detach")
            database.check(writer, "the standby is detached")
            site.network.cut(primary, spared=[site.network.client])
        wait_for("the standby", lambda: database.try_run("select pg_is_in_recovery()", url=old_url) == "t")
        with pytest.raises(RuntimeError, match="may lack acknowledged writes"):
            database.action("promote", "--set=instance=1")
        site.network.heal(primary)
        site.wait_ready("postgres", 2)
        database.check(writer, "the standby returns")

        with site.agent_down(primary):
            database.action("promote", "--set=instance=1")
            database.check(writer, "the primary is down")
        site.wait_ready("postgres", 2)
        assert database.run("select pg_is_in_recovery()", url=database.of_instance(0)) == "t"
        database.check(writer, "the old primary returns")

    # The servers find their roles without a record.
    assert "--set primary=1" in site.run("package", "remove", "postgres", "--wait", TIMEOUT)
    site.install("postgres", home="/opt/postgresql-17", standby=True, **MEDIUM)
    database.wait_for_reason("the primary is postgres.1")
    assert database.run("select count(*) from shops") == "3"


def tasks(site):
    return [instance.task for instance in site.instances("postgres")]


def test_a_single_server_stops_for_neither_a_typo_nor_a_drain(start_site):
    site = start_site(agents=1)
    site.install("postgres", home=HOME, **SMALL)
    [server] = site.instances("postgres")
    for name, value, reason in [
        ("work_mem", "8mb", 'invalid value for parameter "work_mem"'),
        ("wrok_mem", "8MB", "unrecognized configuration parameter"),
        ("shared_preload_libraries", "missing", "could not access file"),
        ("wal_level", "minimal", "WAL streaming"),
        ("session_preload_libraries", "missing", "could not access file"),
        ("max_connections", "100000", "the settings need .* MiB of shared memory"),
    ]:
        with pytest.raises(RuntimeError, match=f"was rejected: {reason}"):
            site.upgrade("postgres", settings={name: value})

    site.operator("agents", "drain", server.host, "--no-wait")
    [remedy] = await_remedies(site, "has no standby")
    assert tasks(site) == [server.task]
    site.operator(*remedy[:-1], 3)
    site.operator("agents", "reactivate", server.host)
    site.wait_ready("postgres", 1, without=server.task)
    assert Database(site).run("show work_mem") == "4MB"


def test_settings_are_rejected_or_work_whichever_server_restarts_first(start_site):
    site = start_site(agents=2, images=[STAND_IN])
    site.install("postgres", standby=True, **MEDIUM)
    database = Database(site)
    old = tasks(site)
    for name, value, reason in [
        ("ssl", "on", "could not load server certificate"),
        ("max_wal_senders", 0, "max_wal_senders must be at least 2"),
    ]:
        with pytest.raises(RuntimeError, match=f"was rejected: {reason}"):
            site.upgrade("postgres", settings={name: value})
    assert tasks(site) == old

    site.upgrade("postgres", settings={"max_connections": 120, "max_locks_per_transaction": 32})
    old = tasks(site)
    database.action("promote", "--set=instance=1")
    site.wait_ready("postgres", 2, without=old[0])
    site.upgrade("postgres", settings={"max_connections": 50, "max_locks_per_transaction": 128})
    assert database.run("show max_connections", "show max_locks_per_transaction").split() == ["50", "128"]
    database.run("create table notes as select 'replayed'")
    wait_for("the standby to replay", lambda: database.try_run("table notes", url=database.of_instance(0)))


def test_clients_follow_the_primary_through_an_upgrade_rollbacks_and_drains(start_site):
    site = start_site(agents=3)
    options = [f"--set={name}={value}" for name, value in (MEDIUM | {"home": HOME, "standby": "true"}).items()]
    site.run("package", "install", released_package(site, "postgres", "70313d35"), *options, "--wait", TIMEOUT)
    database = Database(site)
    old = tasks(site)
    database.action("promote", "--set=instance=1")
    site.wait_ready("postgres", 2, without=old[0])
    site.upgrade("postgres", "--from", ROOT / "frameworks/packages/builtin/postgres")
    database.wait_for_reason("the primary is postgres.1")
    with pytest.raises(RuntimeError, match="package upgrade postgres"):
        site.run("service", "rollback", "postgres", 1)

    password = site.run("service", "generated", "postgres", "password").strip()
    env = {"URL": "postgresql://postgres@{{service.postgres.sql.primary}}/app", "PGPASSWORD": password}
    client = {"id": "client", "argv": ["sleep", "100000"], "env": env, "update": {"min_ready_seconds": 0}}
    site.run("service", "run", "-", "--wait", TIMEOUT, stdin=json.dumps(client))
    write = f"""{HOME}/bin/psql "$URL" -c 'create temporary table t ()'"""

    def client_writes():
        with suppress(RuntimeError):
            return site.run("service", "exec", "client", "--", "sh", "-c", write)

    with database.writer() as writer:
        old = tasks(site)
        with pytest.raises(RuntimeError, match="was rejected"):
            site.upgrade("postgres", settings={"work_mem": "8mb"})
        assert tasks(site) == old
        site.upgrade("postgres", settings={"work_mem": "8MB"})

        first, second = (instance.host for instance in site.instances("postgres"))
        with site.drained(second):
            database.check(writer, "the primary's host is drained")
            wait_for("the client to follow", client_writes)
        site.wait_ready("postgres", 2)

        site.run("service", "rollback", "postgres", "--wait", TIMEOUT)
        assert database.run("show work_mem") == "4MB"
        database.action("backup", "--to", site.workspace / "backups")
        shown = site.run("package", "show", "postgres")
        assert "the primary is postgres.0" in shown and "the last backup is" in shown

        with site.drained(second):
            database.check(writer, "the standby's host is drained")
            site.operator("agents", "drain", first, "--grace", 3)
        standby = database.url.replace("=read-write", "=standby")
        wait_for("the standby", lambda: database.try_run("select 1", url=standby))
        with pytest.raises(RuntimeError, match="may lack acknowledged writes"):
            database.action("promote", "--set=instance=1")
        site.operator("agents", "reactivate", first)
        site.wait_ready("postgres", 2)
        database.check(writer, "both return")


def test_a_switchover_that_may_lose_something_needs_consent(start_site):
    site = start_site(agents=2)
    options = MEDIUM | {"home": HOME, "standby": "true", "logical": "true"}
    site.install("postgres", **options)
    database = Database(site)
    database.run("select pg_create_logical_replication_slot('changes', 'pgoutput')")
    host = site.instances("postgres")[0].host
    site.operator("agents", "drain", host, "--no-wait")
    site.run(*await_remedies(site, "loses the logical replication slots")[0])
    site.operator("agents", "drain", host)
    database.run("create table notes as select 'kept'")

    # Without a record, and without the other server, only the team knows that this one has the latest data.
    site.run("package", "remove", "postgres", "--wait", TIMEOUT)
    site.run("package", "install", PACKAGES / "postgres", *(f"--set={name}={value}" for name, value in options.items()))
    site.run(*await_remedies(site, "which may have newer data")[0])
    assert database.run("table notes") == "kept"

    site.operator("agents", "reactivate", host)
    site.wait_ready("postgres", 2)
    assert database.run("table notes", url=database.of_instance(0)) == "kept"


@pytest.mark.parametrize(("lost", "action"), [(0, ["promote", "--set=instance=1"]), (1, ["detach"])])
def test_an_unverified_record_needs_force(start_site, lost, action):
    site = start_site(agents=2)
    options = MEDIUM | {"home": HOME, "standby": "true"}
    site.install("postgres", **options)
    database = Database(site)
    host = site.instances("postgres")[lost].host
    site.run("package", "remove", "postgres", "--wait", TIMEOUT)
    site.operator("agents", "drain", host)
    site.run("package", "install", PACKAGES / "postgres", *(f"--set={name}={value}" for name, value in options.items()))
    database.wait_for_reason(f"package run postgres {action[0]}")
    with pytest.raises(RuntimeError, match="have not been ready together.*--set force=true"):
        database.action(*action)
    database.action(*action, "--set=force=true")
    database.run("create table notes ()")


def await_remedies(site, text):
    """Waits for a line of `service show`, and returns the commands in it."""
    lines = wait_for(text, lambda: [one for one in site.run("service", "show", "postgres").splitlines() if text in one])
    return [command.split() for command in re.findall(r"`proffer (.*?)`", lines[0])]

# One PostgreSQL server. Its agent needs Debian's package postgresql-15.
# `proffer service generated postgres password` prints the password of the user postgres.
id: postgres
cpus: 0.2
limits: {cpus: 2}
mem: 512MiB
ports: [{name: sql}]
volumes: [{persistent: {size: 512MiB}, path: data}]
partition: keep

generated: {password: password}
env:
  BIN: /usr/lib/postgresql/15/bin
  LANG: C.UTF-8
  PGDATA: data/postgres
  PGHOST: "{{host}}"
  PGPORT: "{{port.sql}}"
  PGUSER: postgres
  PGPASSWORD: "{{generated.password}}"

init:
  - name: initdb
    once: volume
    # The directory gets its name last, so that an interrupted run is repeated and existing data is never touched.
    command: |
      set -e
      test -e $PGDATA && exit
      rm -rf data/new
      printenv PGPASSWORD | $BIN/initdb -D data/new -U postgres -A scram-sha-256 --pwfile /dev/stdin
      echo 'host all all all scram-sha-256' >> data/new/pg_hba.conf
      sync data/new/pg_hba.conf
      mv data/new $PGDATA
command: exec $BIN/postgres -h {{bind_address}} -k /tmp -c max_wal_size=128MB
readiness: {command: $BIN/pg_isready}
after_ready:
  - name: create-app
    command: $BIN/psql -d app -c '' || $BIN/createdb app

# On SIGTERM PostgreSQL waits for its clients. SIGINT disconnects them and shuts down cleanly.
stop_signal: INT
kill_grace_seconds: 60

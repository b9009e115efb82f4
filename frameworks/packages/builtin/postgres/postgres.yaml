{% for key in settings %}
{% if key | lower in ["port", "listen_addresses", "data_directory", "config_file"] %}
${{ fail("settings." ~ key ~ " is managed by the package") }}
{% endif %}
{% endfor %}
{% set letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-" %}
{% if not database or database | length > 63 or database | list | reject("in", letters) | list %}
${{ fail("option `database` must be 1 to 63 of letters, digits, `_` and `-`") }}
{% endif %}
id: ${{ name }}
{% if not home %}
image: ${{ image }}
user: postgres
{% endif %}
cpus: ${{ cpus }}
limits: {cpus: ${{ [2, 2 * cpus] | max }}}
mem: ${{ mem }}
ports: [{name: sql, port: ${{ port }}}]
volumes: [{persistent: {size: ${{ volume_size }}}, path: data}]
partition: keep

generated: {password: password}
env:
{% if home %}
  PATH: ${{ home }}/bin:/usr/local/bin:/usr/bin:/bin
{% endif %}
  LANG: C.UTF-8
  PGHOST: "{{host}}"
  PGPORT: "{{port.sql}}"
  PGUSER: postgres
  PGPASSWORD: "{{generated.password}}"
files:
  - path: postgresql.conf
    content: |
      include 'data/postgres/postgresql.conf'
      include 'wal.conf'
      listen_addresses = '{{bind_address}}'
      unix_socket_directories = ''
      shared_buffers = ${{ mem // 4 }}MB
{% for key, value in settings | items %}
      ${{ key }} = '${{ value | replace("\\", "\\\\") | replace("'", "''") }}'
{% endfor %}
  # Kept apart, so that a larger volume does not restart the server. It applies at the next start.
  - {path: wal.conf, content: "max_wal_size = ${{ volume_size // 4 }}MB\n", on_change: ignore}

init:
  - name: initdb
    once: volume
    # The directory gets its name last, so that an interrupted run is repeated and existing data is never touched.
    command: |
      set -e
      cd "$MESOS_SANDBOX/data"
      test -e postgres && exit
      rm -rf new
      printenv PGPASSWORD | initdb -D new -U postgres -A scram-sha-256 --data-checksums --pwfile /dev/stdin
      echo 'host all all all scram-sha-256' >> new/pg_hba.conf
      sync new/pg_hba.conf
      mv new postgres
command: exec postgres -D "$MESOS_SANDBOX/data/postgres" -c config_file="$MESOS_SANDBOX/postgresql.conf"
readiness: {command: pg_isready, interval_seconds: 2}
after_ready:
  - name: database-${{ database | digest }}
    command: psql -d ${{ database | shell }} -c '' || createdb -- ${{ database | shell }}

# On SIGTERM PostgreSQL waits for its clients. SIGINT disconnects them and shuts down cleanly.
stop_signal: INT
kill_grace_seconds: 120

{% set managed = ["port", "listen_addresses", "data_directory", "config_file", "hba_file", "unix_socket_directories",
     "unix_socket_permissions", "default_transaction_read_only"]
     + (["wal_level"] if logical else [])
     + (["ssl", "ssl_cert_file", "ssl_key_file"] if tls else [])
     + (["synchronous_standby_names", "primary_conninfo", "primary_slot_name", "hot_standby", "wal_receiver_timeout"] if standby else []) %}
{% for key, value in settings | items %}
{%   if key | lower in managed %}
${{    fail("settings." ~ key ~ " is managed by the package") }}
{%   elif standby and key | lower == "synchronous_commit" and value not in ["on", "remote_apply"] %}
${{    fail("with a standby, settings." ~ key ~ " must be on or remote_apply: otherwise a promotion loses acknowledged writes") }}
{%   endif %}
{% endfor %}
{% set letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-" %}
{% for user in users %}
{%   if user | length > 63 or user | list | reject("in", letters) | list or user is startingwith("pg_")
       or user in ["postgres", "public", "none", "template0", "template1"] %}
${{    fail("users." ~ user ~ ": a name must be 1 to 63 of letters, digits, `_` and `-`, and not reserved by PostgreSQL") }}
{%   endif %}
{% endfor %}
{% if not database or database | length > 63 or database | list | reject("in", letters) | list %}
${{  fail("option `database` must be 1 to 63 of letters, digits, `_` and `-`") }}
{% endif %}
{% if not standby and (previous.primary if previous and previous.primary is defined else primary) %}
${{  fail("instance 1 is the primary: run `proffer package run " ~ name ~ " promote --set instance=0` before you remove the standby") }}
{% endif %}
{% if standby and previous and previous.standby is undefined %}
${{  fail("the running server does not accept a standby yet: upgrade without `standby` first, and then set it") }}
{% elif standby and previous and not previous.standby and tls and not previous.tls %}
${{  fail("a new standby needs TLS on the running server: set `tls` first, and then `standby`") }}
{% endif %}
id: ${{ name }}
{% if not home %}
image: ${{ image }}
# A sidecar has the same user, and the exporter's image does not know its name.
user: "${{ "999:999" if metrics else "postgres" }}"
{% endif %}
cpus: ${{ cpus }}
limits: {cpus: ${{ [2, 2 * cpus] | max }}}
mem: ${{ mem }}
ports:
  - {name: sql, port: ${{ port }}}
{% if metrics %}
  - {name: metrics}
{% endif %}
volumes: [{persistent: {size: ${{ volume_size }}}, path: data}]
partition: keep
{% if standby %}
instances: 2
constraints: [[hostname, UNIQUE]]
# A copy may take long.
update: {progress_deadline_seconds: 86400}
{% endif %}
members:
{% if standby %}
  primary: true
{% endif %}
  gate_timeout_seconds: 120
  gate: |
{% filter indent(4, true) %}{% include "gate.jinja" %}{% endfilter +%}

generated:
  password: password
{% if tls %}
  tls: certificate
{% endif %}
env:
{% if home %}
  PATH: ${{ home }}/bin:/usr/local/bin:/usr/bin:/bin
{% endif %}
  LANG: C.UTF-8
  SERVER_DIGEST: "${{ (home or image) | digest }}"
{% if standby %}
  PGHOST: '{{members "{host}"}}'
  PGPORT: '{{members "{port.sql}"}}'
  PGTARGETSESSIONATTRS: read-write
  PGCONNECT_TIMEOUT: "5"
  MEMBERS: '{{members "{host} {port.sql}" " "}}'
{% else %}
  PGHOST: "{{host}}"
  PGPORT: "{{port.sql}}"
{% endif %}
  PGUSER: postgres
  PGPASSWORD: "{{generated.password}}"
{% if users %}
  DATABASE_USERS: "${{ users | list | join(" ") }}"
{% endif %}
  KEEP_WAL: "${{ "true" if archive else "false" }}"
files:
  - path: postgresql.conf
    content: |
      include 'data/postgres/postgresql.conf'
      include 'wal.conf'
      listen_addresses = '{{bind_address}}'
      port = {{port.sql}}
      shared_buffers = ${{ mem // 4 }}MB
{% filter indent(6, true) %}{% include "settings.jinja" %}{% endfilter +%}
      include 'instance.conf'
{% if standby %}
      include 'standby.conf'
      proffer.with_standby = on
{% endif %}
  # These two are kept apart, so that a change does not restart the server. They apply at the next start.
  - path: wal.conf
    on_change: ignore
    content: |
      max_wal_size = ${{ volume_size // 4 }}MB
{% if archive or logical or standby %}
      max_slot_wal_keep_size = ${{ volume_size // 4 }}MB
{% endif %}
  - {path: primary, content: "${{ primary }}", on_change: ignore}
{% if tls %}
  - {path: tls-ca.pem, content: "{{generated.tls}}"}
  - {path: tls-certificate.pem, content: "{{generated.tls.certificate}}"}
  - {path: tls-key.pem, content: "{{generated.tls.key}}", mode: "0400"}
{% endif %}
{% for user, secret in users | items %}
  - {path: password-of-${{ user }}, secret: ${{ secret }}, on_change: restart}
{% endfor %}
  - {path: users.sh, source: users.sh, template: false}
  - {path: common.sh, source: common.sh, template: false}
  - {path: postgres.sh, source: postgres.sh, template: false}
  - {path: backup.sh, source: backup.sh, template: false}

init:
  - {name: initdb, once: volume, command: 'bash "$MESOS_SANDBOX/postgres.sh" init'}
command: exec bash "$MESOS_SANDBOX/postgres.sh" start
readiness: {command: 'bash "$MESOS_SANDBOX/postgres.sh" ready${{ " report-primary" if standby else "" }}', interval_seconds: 2}
after_ready:
  - name: database-${{ database | digest }}
    command: psql -d ${{ database | shell }} -c '' || createdb -- ${{ database | shell }}
{% if metrics %}
sidecars:
  - name: metrics
{%   if home %}
    argv: ["${{ metrics_program }}", "--web.listen-address={{bind_address}}:{{port.metrics}}"]
{%   else %}
    image: ${{ metrics_image }}
    arguments: ["--web.listen-address={{bind_address}}:{{port.metrics}}"]
{%   endif %}
    cpus: 0.05
    mem: 128
    env:
      DATA_SOURCE_URI: "{{host}}:{{port.sql}}/postgres?sslmode=${{ "require" if tls else "disable" }}"
      DATA_SOURCE_USER: postgres
      DATA_SOURCE_PASS: "{{generated.password}}"
{% endif %}

# On SIGTERM PostgreSQL waits for its clients. SIGINT disconnects them and shuts down cleanly.
stop_signal: INT
kill_grace_seconds: 120

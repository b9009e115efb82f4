name: postgres
description: PostgreSQL, with backups and an optional standby
options:
  database: {type: string, default: app, description: database to create}
  users: {type: map, default: {}, description: "users to create, each with a database of its name: users.NAME=ROLE/SECRET names the password"}
  port: {type: integer, default: 0, min: 0, max: 65535, description: port on the agent; 0 chooses a free one and keeps it}
  image: {type: string, default: "postgres:15.20-bookworm", description: image with the layout of the official one}
  home: {type: path, default: "", description: "directory with bin/postgres on the agents, instead of an image"}
  cpus: {type: number, default: 0.5, min: 0.1, description: "CPUs reserved for each server; it may use twice as many, and at least 2"}
  mem: {type: size, default: 1GiB, min: 256MiB, description: memory of each server; a quarter of it is shared_buffers}
  volume_size: {type: size, default: 2GiB, min: 256MiB, description: size of each volume; a quarter of it is max_wal_size}
  settings: {type: map, default: {}, description: further entries of postgresql.conf}
  archive: {type: boolean, default: false, description: "keep WAL for the action `archive`, to restore to a point in time"}
  logical: {type: boolean, default: false, description: allow logical replication}
  tls: {type: boolean, default: false, description: require TLS}
  metrics: {type: boolean, default: false, description: run postgres_exporter next to each server}
  metrics_image: {type: string, default: "quay.io/prometheuscommunity/postgres-exporter:v0.19.1", description: image of the exporter}
  metrics_program: {type: path, default: /usr/bin/prometheus-postgres-exporter, description: "the exporter on the agents, with `home`"}
  standby: {type: boolean, default: false, description: run a synchronous standby on another host}
  primary: {type: integer, default: 0, min: 0, max: 1, description: "index of the primary; live state, which only a promotion changes"}
  detached: {type: string, default: "", description: "slot of a standby that lacks acknowledged writes; live state, which `detach` sets"}
connect: |
  {% set query = ["target_session_attrs=read-write", "connect_timeout=5"] if standby else [] %}
  {% set login = "postgres:" ~ generated(name, "password") if revealed else "postgres" %}
  {% if tls and revealed %}
  {%   if not ca_file %}
  ${{    fail("PostgreSQL's clients read the CA's certificate from a file: add --ca-file PATH") }}
  {%   endif %}
  {%   set written = write_ca(generated(name, "tls")) %}
  {%   set path = ca_file | replace("%", "%25") | replace(" ", "%20") | replace("&", "%26") | replace("=", "%3D") %}
  {%   set query = query + ["sslmode=verify-full", "sslrootcert=" ~ path] %}
  {% endif %}
  postgresql://${{ login }}@${{ address(name, "sql") }}/${{ database }}${{ "?" ~ query | join("&") if query else "" }}
  {% if not revealed %}
  The password: proffer service generated ${{ name }} password
  A complete URL: proffer package connect ${{ name }}${{ " --ca-file ca.pem" if tls else "" }}
  {% endif %}
actions:
  backup:
    description: save a base backup
    backup: write
    steps: |
      - {service: ${{ name }}, instance: ${{ primary }}, command: bash backup.sh prepare-base, output: POSITION}
      - {service: ${{ name }}, instance: ${{ primary }}, command: bash backup.sh save-base, save: base.tar.gz}
  archive:
    description: save the WAL since the last run, and release it on the server
    backup: write
    steps: |
      {% set base = backups | selectattr("action", "eq", "backup") | list %}
      {% if not archive %}
      ${{  fail("the server keeps no WAL: run `proffer package upgrade " ~ name ~ " --set archive=true`, and then the action `backup`") }}
      {% elif not backups %}
      ${{  fail("this location has no base backup: run the action `backup` first") }}
      {% endif %}
      {% set latest = base[-1:] + (backups | selectattr("action", "eq", "archive") | list)[-1:] %}
      - service: ${{ name }}
        instance: ${{ primary }}
        command: bash backup.sh prepare-wal ${{ run_id }} ${{ latest | map(attribute="outputs.POSITION") | map("shell") | join(" ") }}
        output: POSITION
      - {service: ${{ name }}, instance: ${{ primary }}, command: bash backup.sh save-wal, save: wal.tar.gz}
      - {service: ${{ name }}, instance: ${{ primary }}, command: bash backup.sh release-wal}
  restore:
    description: replace all databases with a backup and the WAL after it
    backup: read
    parameters:
      time: {type: string, default: "", description: "point in time in UTC, such as 2026-03-01T14:30:00Z, or `latest`, which is the default without --backup"}
      overwrite: {type: boolean, default: false, description: replace an installation that has user data}
    steps: |
      {% include "restore.jinja" %}
  promote:
    description: make the standby the primary, and fence the old one
    parameters:
      instance: {type: integer, min: 0, max: 1, description: index of the standby}
      force: {type: boolean, default: false, description: promote a standby that may lack acknowledged writes}
    steps: |
      {% if not standby %}
      ${{  fail("the installation has no standby") }}
      {% endif %}
      - service: ${{ name }}
        instance: ${{ instance }}
        command: bash postgres.sh check-promotion ${{ primary }} ${{ "force" if force else "safe" if state_verified else "unverified" }} ${{ detached | shell }}
      - {service: ${{ name }}, instance: ${{ instance }}, command: bash postgres.sh promote}
      - {set: {primary: ${{ instance }}}}
  detach:
    description: let the primary accept writes without its standby
    parameters:
      force: {type: boolean, default: false, description: detach a standby that may have been promoted}
    steps: |
      {% if not standby %}
      ${{  fail("the installation has no standby") }}
      {% endif %}
      - service: ${{ name }}
        instance: ${{ primary }}
        command: bash postgres.sh standby-slot ${{ "safe" if force or state_verified else "unverified" }}
        output: SLOT
      # The record comes first, so that the standby cannot be promoted once it lacks a write.
      - {set: {detached: $SLOT}, when: SLOT}
      - {service: ${{ name }}, instance: ${{ primary }}, command: bash postgres.sh detach, when: SLOT}

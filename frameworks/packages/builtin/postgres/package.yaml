name: postgres
description: PostgreSQL, a single server
options:
  database: {type: string, default: app, description: database to create}
  port: {type: integer, default: 0, min: 0, max: 65535, description: port on the agent; 0 chooses a free one and keeps it}
  image: {type: string, default: "postgres:15.18-bookworm", description: image with the layout of the official one}
  home: {type: path, default: "", description: "directory with bin/postgres on the agents, instead of an image"}
  cpus: {type: number, default: 0.5, min: 0.1, description: "CPUs reserved for the server; it may use twice as many, and at least 2"}
  mem: {type: size, default: 1GiB, min: 256MiB, description: memory of the server; a quarter of it is shared_buffers}
  volume_size: {type: size, default: 2GiB, min: 256MiB, description: size of the volume; a quarter of it is max_wal_size}
  settings: {type: map, default: {}, description: further entries of postgresql.conf}
connect: |
  postgresql://postgres@${{ address(name, "sql") }}/${{ database }}
  The password: proffer service generated ${{ name }} password

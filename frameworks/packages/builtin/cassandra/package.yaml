name: cassandra
description: Apache Cassandra, a ring in one datacenter
options:
  nodes: {type: integer, default: 3, min: 1, description: "number of nodes, each on its own agent"}
  image: {type: string, default: "cassandra:5.0.9", description: image with Cassandra in /opt/cassandra}
  home: {type: path, default: "", description: "directory of Cassandra on the agents, instead of the image"}
  cpus: {type: number, default: 2, min: 0.1, description: CPUs of a node}
  mem: {type: size, default: 4096, description: memory of a node; half of it is the heap}
  volume_size: {type: size, default: 10240, description: size of a node's volume}
  port: {type: integer, default: 0, min: 0, max: 65535, fixed: true, description: CQL port of all nodes; 0 gives each a free one}
  auth: {type: boolean, default: false, description: "require a login; the superuser admin gets a generated password"}
  tls: {type: boolean, default: false, description: "encrypt CQL, JMX and the traffic between nodes, with generated certificates"}
  metrics: {type: boolean, default: false, description: serve metrics for Prometheus}
  metrics_agent:
    type: string
    default: https://repo.maven.apache.org/maven2/io/prometheus/jmx/jmx_prometheus_javaagent/1.0.1/jmx_prometheus_javaagent-1.0.1.jar
    description: URL or path of the JMX exporter's Java agent
  java_options: {type: string, default: "", description: further options of the JVM}
  settings: {type: map, default: {}, description: "further settings of cassandra.yaml, with values in YAML"}
connect: |
  {% if revealed %}
  {% set first = address(name, "cql") | split(",") | first | split(":") | list %}
  ; contact points: ${{ address(name, "cql") }}
  ; local datacenter: datacenter1
  [connection]
  hostname = ${{ first | first }}
  port = ${{ first | last }}
  {% if tls %}
  {% if not ca_file %}
  ${{ fail("cqlsh reads the CA's certificate from a file; add --ca-file PATH") }}
  {% endif %}
  {% set written = write_ca(generated(name, "tls")) %}
  ssl = true

  [ssl]
  certfile = ${{ ca_file | replace("%", "%%") }}
  validate = true
  {% endif %}
  {% if auth %}

  [authentication]
  username = admin
  password = ${{ generated(name, "password") }}
  {% endif %}
  {% else %}
  contact points: ${{ address(name, "cql") }}
  local datacenter: datacenter1
  nodetool: proffer service exec ${{ name }}.0 -- ${{ "." if home else "/mnt/mesos/sandbox" }}/nodetool status
  {% if auth or tls %}
  cqlshrc: proffer package connect ${{ name }}${{ " --ca-file ca.pem" if tls else "" }}
  {% endif %}
  {% endif %}
actions:
  repair:
    description: run a full repair, node by node
    parameters:
      keyspace: {type: string, default: "", description: the only keyspace to repair}
    steps: |
      - service: ${{ name }}
        instance: all
        command: ./nodetool repair --full --partitioner-range --ignore-unreplicated-keyspaces{% if keyspace %} -- ${{ keyspace | shell }}{% endif +%}
  backup:
    description: save the schema, the roles and a snapshot of every node
    backup: write
    parameters:
      snapshot_hours: {type: integer, default: 24, min: 1, description: time after which nodes delete the snapshot of an interrupted backup}
    steps: |
      {% set tag = "backup-" ~ run_id %}
      - {service: ${{ name }}, command: bash admin.sh schema-version ${{ nodes }}, output: SCHEMA_VERSION}
      - {service: ${{ name }}, instance: all, command: ./nodetool snapshot --tag ${{ tag }} --ttl ${{ snapshot_hours }}h}
      - {service: ${{ name }}, command: 'bash admin.sh save-schema "$SCHEMA_VERSION"', save: schema.cql}
      - {service: ${{ name }}, command: bash admin.sh save-roles, save: roles.cql}
      - {service: ${{ name }}, instance: all, command: bash admin.sh archive ${{ tag }}, save: 'data-{index}.tar'}
      - {service: ${{ name }}, instance: reachable, command: ./nodetool clearsnapshot -t ${{ tag }}, always: true}
  restore:
    description: create the keyspaces and roles of a backup, and stream its data to their replicas
    backup: read
    parameters:
      overwrite: {type: boolean, default: false, description: first drop all keyspaces and roles of the installation}
    steps: |
      - {service: ${{ name }}, command: bash admin.sh load-schema ${{ nodes }} ${{ "overwrite" if overwrite else "refuse" }}, load: schema.cql}
      {% for file in backup.files if file is startingwith("data-") %}
      - {service: ${{ name }}, instance: ${{ loop.index0 % nodes }}, command: bash admin.sh load-archive, load: ${{ file }}}
      {% endfor %}
      - {service: ${{ name }}, command: bash admin.sh load-roles, load: roles.cql}

name: zookeeper
description: Apache ZooKeeper ensemble
options:
  servers: {type: integer, default: 3, min: 1, max: 9, fixed: true, description: "number of servers, each on a host of its own"}
  auth: {type: boolean, default: false, description: clients and servers must log in with generated passwords}
  tls: {type: boolean, default: false, description: "TLS for clients and between servers, with generated certificates"}
  metrics: {type: boolean, default: false, description: serve metrics for Prometheus}
  image: {type: string, default: "zookeeper:3.9.5", description: image with the layout of the official one}
  home: {type: path, default: "", description: "directory of ZooKeeper on the agents, instead of an image; /usr/share/java for Debian's"}
  cpus: {type: number, default: 0.2, min: 0.1, description: "CPUs reserved for each server; it may use twice as many, and at least 2"}
  mem: {type: size, default: 512MiB, min: 256MiB, description: memory of each server; half of it is the heap}
  volume_size: {type: size, default: 1GiB, min: 128MiB, description: size of each server's volume}
  java_options: {type: string, default: "", description: "further options of the JVM, separated by spaces"}
  settings: {type: map, default: {}, description: further entries of zoo.cfg}
connect: |
  {% if revealed and (auth or tls) %}
  /* This is both a client's properties file and its JAAS configuration.
  servers=${{ address(name, "client") }}
  {% if tls %}
  {% if not ca_file %}${{ fail("ZooKeeper's clients read the CA's certificate from a file: add --ca-file PATH") }}{% endif %}
  zookeeper.client.secure=true${{ write_ca(generated(name, "tls")) }}
  zookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty
  zookeeper.ssl.trustStore.type=PEM
  zookeeper.ssl.trustStore.location=${{ ca_file | replace("\\", "\\\\") }}
  {% endif %}
  {% if auth %}
  zookeeper.fips-mode=false
  {% endif %}
  */
  {% if auth %}
  Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="client" password="${{ generated(name, "password") }}"; };
  {% endif %}
  {% else %}
  ${{ address(name, "client") }}
  {% if auth or tls %}
  Settings for clients: proffer package connect ${{ name }}${{ " --ca-file ca.pem" if tls else "" }}
  {% endif %}
  {% endif %}
actions:
  cli:
    description: run one command of ZooKeeper's command-line client
    parameters:
      command: {type: string, description: "words of the command, such as `ls /`"}
    steps: |
      {% if not command | trim %}${{ fail("command is empty") }}{% endif %}
      - service: ${{ name }}
        command: bash zookeeper.sh cli ${{ command | split | map("shell") | join(" ") }}
  backup:
    description: save the data, with every write that was acknowledged before
    backup: write
    steps: |
      - {service: ${{ name }}, command: bash zookeeper.sh backup, save: data.tar}
  restore:
    description: replace the data of all servers by a backup, and restart them together
    backup: read
    parameters:
      overwrite: {type: boolean, default: false, description: discard the znodes that the installation has}
    steps: |
      {% if not overwrite %}
      - {service: ${{ name }}, instance: all, command: bash zookeeper.sh require_empty}
      {% endif %}
      - {service: ${{ name }}, instance: all, command: bash zookeeper.sh unpack, load: data.tar}
      # Servers compare only transaction ids, so one with the old data must never meet one with the restored data.
      - {service: ${{ name }}, instance: all, command: touch data/restoring && sync data}
      - {kill: ${{ name }}}
      - {service: ${{ name }}, instance: all, command: bash zookeeper.sh replace_data}
      - {service: ${{ name }}, instance: all, command: rm data/restoring && sync data}
      - {service: ${{ name }}, instance: reachable, command: rm -rf data/unpacked, always: true}
      - {wait: ${{ name }}}

name: kafka
description: Apache Kafka in KRaft mode
options:
  brokers: {type: integer, default: 3, min: 1, max: 100, description: "number of brokers, each on a host of its own"}
  controllers:
    type: choice
    choices: [auto, "1", "3", "5"]
    default: auto
    description: how many of the brokers are also controllers; auto is 3, or 1 with fewer than 3 brokers
  topics: {type: list, default: [], description: "topics to create, as NAME or NAME:PARTITIONS"}
  rebalance: {type: boolean, default: true, description: move replicas to new brokers and off removed ones}
  image: {type: string, default: "apache/kafka:4.4.0", description: image with Kafka in /opt/kafka}
  home: {type: path, default: "", description: "directory of Kafka on the agents, instead of an image"}
  cpus: {type: number, default: 0.5, min: 0.1, description: "CPUs reserved for each broker; it may use twice as many, and at least 2"}
  mem: {type: size, default: 1GiB, min: 512, description: memory of each broker; half of it is the heap}
  volume_size: {type: size, default: 2GiB, min: 256, description: size of each broker's volume}
  java_options: {type: string, default: "-XX:+UseG1GC -XX:MaxGCPauseMillis=20", description: options of the broker's JVM}
  settings: {type: map, default: {}, description: further entries of server.properties}
  auth: {type: boolean, default: false, description: require a login (SASL/PLAIN) with a generated password}
  tls: {type: boolean, default: false, description: encrypt all connections with generated certificates}
  metrics: {type: boolean, default: false, description: serve metrics for Prometheus on the port metrics}
  metrics_agent:
    type: string
    default: https://repo.maven.apache.org/maven2/io/prometheus/jmx/jmx_prometheus_javaagent/1.0.1/jmx_prometheus_javaagent-1.0.1.jar
    description: URL of the JMX exporter's Java agent, or its path on the agents
  mirror_source: {type: string, default: "", description: "secret, as ROLE/NAME, with the client properties of a cluster to copy with MirrorMaker"}
  mirror_target: {type: string, default: "", description: secret with this installation's client properties; MirrorMaker needs it with auth or tls}
  mirror_topics: {type: list, default: [".*"], description: regular expressions for the topics that MirrorMaker copies}
actions:
  tool:
    description: run one of Kafka's tools in a broker's container, with its address and login
    parameters:
      arguments: {type: string, description: "name and arguments of the tool, separated by spaces, such as `topics --list`"}
      input: {type: string, default: "", description: a line for its standard input}
    steps: |
      {% set pipe = "printf '%s\\n' " ~ input | shell ~ " | " if input else "" %}
      - service: ${{ name }}
        command: ${{ pipe ~ "bash kafka.sh run " ~ arguments | split | map("shell") | join(" ") }}
connect: |
  bootstrap.servers=${{ address(name, "client") }}
  {% if auth or tls %}
  security.protocol=${{ "SASL_" if auth else "" }}${{ "SSL" if tls else "PLAINTEXT" }}
  {% if not revealed %}
  # `proffer package connect ${{ name }}` prints the complete client properties.
  {% endif %}
  {% endif %}
  {% if auth and revealed %}
  sasl.mechanism=PLAIN
  sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="${{ generated(name, "password") }}";
  {% endif %}
  {% if tls and revealed %}
  ssl.truststore.type=PEM
  ssl.truststore.certificates=${{ generated(name, "tls") | trim | replace("\n", "\\n") }}
  {% if ca_file %}{% set _ = write_ca(generated(name, "tls")) %}{% endif %}
  {% endif %}

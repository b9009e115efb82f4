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
connect: |
  bootstrap.servers=${{ address(name, "client") }}

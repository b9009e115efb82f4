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
  java_options: {type: string, default: "", description: further options of the JVM}
  settings: {type: map, default: {}, description: "further settings of cassandra.yaml, with values in YAML"}
connect: |
  contact points: ${{ address(name, "cql") }}
  local datacenter: datacenter1
  nodetool: proffer service exec ${{ name }}.0 -- ${{ "." if home else "/mnt/mesos/sandbox" }}/nodetool status

name: zookeeper
description: Apache ZooKeeper ensemble
options:
  servers: {type: integer, default: 3, min: 1, max: 9, fixed: true, description: "number of servers, each on a host of its own"}
  image: {type: string, default: "zookeeper:3.9.6", description: image with the layout of the official one}
  home: {type: path, default: "", description: "directory of ZooKeeper on the agents, instead of an image; /usr/share/java for Debian's"}
  cpus: {type: number, default: 0.2, min: 0.1, description: "CPUs reserved for each server; it may use twice as many, and at least 2"}
  mem: {type: size, default: 512MiB, min: 256MiB, description: memory of each server; half of it is the heap}
  volume_size: {type: size, default: 1GiB, min: 128MiB, description: size of each server's volume}
  java_options: {type: string, default: "", description: "further options of the JVM, separated by spaces"}
  settings: {type: map, default: {}, description: further entries of zoo.cfg}
connect: |
  ${{ address(name, "client") }}

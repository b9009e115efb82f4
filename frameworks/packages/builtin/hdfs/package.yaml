name: hdfs
description: Apache Hadoop's distributed file system, with one NameNode
options:
  datanodes: {type: integer, default: 3, min: 1, description: "number of DataNodes, each on a different agent"}
  image: {type: string, default: "apache/hadoop:3.5.0", description: image with Hadoop in /opt/hadoop}
  home: {type: path, default: "", description: "directory of Hadoop on the agents, instead of the image"}
  cpus: {type: number, default: 1, min: 0.1, description: CPUs of each DataNode}
  mem: {type: size, default: 1GiB, min: 384, description: memory of each DataNode}
  volume_size: {type: size, default: 10GiB, min: 256, description: disk of each DataNode}
  namenode_cpus: {type: number, default: 1, min: 0.1, description: CPUs of the NameNode}
  namenode_mem: {type: size, default: 1GiB, min: 384, description: "memory of the NameNode, and of the Secondary NameNode"}
  namenode_volume_size: {type: size, default: 2GiB, min: 256, description: "disk of the NameNode, and of the Secondary NameNode"}
  secondary: {type: boolean, default: true, description: "run a Secondary NameNode, which checkpoints the edit log"}
  decommission_timeout_seconds:
    {type: integer, default: 14400, min: 60, max: 69120, description: time in which a removed DataNode must hand over its blocks}
  java_options: {type: string, default: "", description: "further JVM options, separated by spaces"}
  settings: {type: map, default: {}, description: further properties of hdfs-site.xml and core-site.xml}
connect: |
  fs.defaultFS=hdfs://${{ address(name ~ "-namenode", "rpc") }}
  Web UI and WebHDFS: http://${{ address(name ~ "-namenode", "http") }}

name: flink
description: Apache Flink session cluster with high availability
options:
  storage:
    type: string
    fixed: true
    description: directory that all agents share, or URI of a file system, for checkpoints and submitted jobs
  zookeeper: {type: string, default: zookeeper, fixed: true, description: name of the ZooKeeper service}
  taskmanagers: {type: integer, default: 2, min: 0, description: "number of TaskManagers, unless plugin is set"}
  slots: {type: integer, default: 1, min: 1, description: task slots of each TaskManager}
  cpus: {type: number, default: 1, min: 0.1, description: CPUs of each TaskManager}
  mem: {type: size, default: 1728, description: memory of each TaskManager}
  jobmanager_cpus: {type: number, default: 1, min: 0.1, description: CPUs of the JobManager}
  jobmanager_mem: {type: size, default: 1600, description: memory of the JobManager}
  image: {type: string, default: "flink:2.3.0-scala_2.12-java17", description: image with Flink in /opt/flink}
  home: {type: path, default: "", description: "Flink's directory on the agents, instead of an image"}
  java_options: {type: string, default: "", description: further JVM options of all processes}
  settings: {type: map, default: {}, description: further settings of config.yaml}
  plugin:
    type: string
    default: ""
    description: URL or agent path of proffer-flink.jar, with which the JobManager starts TaskManagers on demand
  masters: {type: string, default: "", description: "with plugin: addresses of Proffer's masters"}
  credential: {type: string, default: "", description: "with plugin: ROLE/NAME of the secret with the JobManager's token"}
  proffer: {type: string, default: /usr/bin/proffer, description: "with plugin: URL or agent path of the proffer program"}
connect: |
  Web UI and REST API, without authentication: http://${{ address(name, "rest") }}
  flink run --detached --jobmanager ${{ address(name, "rest") }} -Dexecution.checkpointing.interval=1min JOB.jar

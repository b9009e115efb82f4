name: hdfs
description: Apache Hadoop's distributed file system
options:
  datanodes: {type: integer, default: 3, min: 1, description: "number of DataNodes, each on a different agent"}
  ha: {type: boolean, default: false, description: "run two NameNodes and three JournalNodes, with automatic failover"}
  image: {type: string, default: "apache/hadoop:3.5.0", description: image with Hadoop in /opt/hadoop}
  home: {type: path, default: "", description: "directory of Hadoop on the agents, instead of the image"}
  cpus: {type: number, default: 1, min: 0.1, description: CPUs of each DataNode}
  mem: {type: size, default: 1GiB, min: 384, description: memory of each DataNode}
  volume_size: {type: size, default: 10GiB, min: 256, description: disk of each DataNode}
  namenode_cpus: {type: number, default: 1, min: 0.1, description: CPUs of each NameNode}
  namenode_mem: {type: size, default: 1GiB, min: 384, description: "memory of each NameNode, and of the Secondary NameNode"}
  namenode_volume_size:
    {type: size, default: 2GiB, min: 256, description: "disk of each NameNode and JournalNode, and of the Secondary NameNode"}
  journal_mem: {type: size, default: 768MiB, min: 512, description: "with ha: memory of each JournalNode and its ZooKeeper server"}
  secondary: {type: boolean, default: true, description: "without ha: run a Secondary NameNode, which checkpoints the edit log"}
  second_name_dir:
    {type: path, default: "", description: "without ha: a directory of all agents, as on NFS, for a second copy of the namespace"}
  metrics: {type: boolean, default: false, description: publish Prometheus metrics}
  decommission_timeout_seconds:
    {type: integer, default: 14400, min: 60, max: 69120, description: time in which a removed DataNode must hand over its blocks}
  java_options: {type: string, default: "", description: "further JVM options, separated by spaces"}
  settings: {type: map, default: {}, description: further properties of hdfs-site.xml and core-site.xml}
connect: |
  {% if revealed %}
  {% include "client.xml" %}
  {% elif ha %}
  fs.defaultFS=hdfs://${{ name }}, with the settings that `proffer package connect ${{ name }}` prints
  Web UI and WebHDFS: http://${{ address(name ~ "-namenode", "http") | replace(",", ", http://") }}
  {% else %}
  fs.defaultFS=hdfs://${{ address(name ~ "-namenode", "rpc") }}
  Web UI and WebHDFS: http://${{ address(name ~ "-namenode", "http") }}
  {% endif %}
actions:
  backup:
    description: save all files and directories
    backup: write
    steps: |
      - {service: ${{ name }}-datanode, instance: running, command: sh backup.sh backup ${{ run_id }}, save: files.tar}
      - {service: ${{ name }}-datanode, instance: running, command: sh backup.sh release ${{ run_id }}, always: true}
  restore:
    description: write the files and directories of a backup
    backup: read
    parameters:
      overwrite: {type: boolean, default: false, description: "accept existing files, and replace those that the backup has"}
    steps: |
      - service: ${{ name }}-datanode
        command: sh backup.sh restore ${{ backup.id | shell }} ${{ "overwrite" if overwrite else "empty" }}
        load: files.tar
  recover:
    description: give a replaced NameNode the last checkpoint of the Secondary NameNode
    steps: |
      {% if ha or not secondary %}
      ${{ fail("this installation has no Secondary NameNode") }}
      {% endif %}
      - {service: ${{ name }}-secondary, instance: 0, command: sh recover.sh describe_checkpoint, output: CHECKPOINT}
      - {service: ${{ name }}-namenode, instance: 0, command: sh recover.sh import_checkpoint}
      - {wait: ${{ name }}-namenode.0}
      - {kill: ${{ name }}-datanode}
      - {service: ${{ name }}-datanode, instance: all, command: sh datanode.sh await reported 3600}
      - {service: ${{ name }}-namenode, instance: 0, command: sh recover.sh finish}
      - {wait: ${{ name }}-datanode}
  wait:
    description: wait until all servers are ready and all blocks are replicated
    parameters:
      timeout_seconds: {type: integer, default: 3600, min: 1, description: timeout of each step}
    steps: |
      {% for service in (["journal"] if ha else []) + ["namenode", "datanode"] %}
      - {wait: ${{ name }}-${{ service }}, timeout_seconds: ${{ timeout_seconds }}}
      {% endfor %}
      - {service: ${{ name }}-datanode, command: sh datanode.sh await "gate ${{ datanodes }}" ${{ timeout_seconds }}}

<configuration>
  <property><name>dfs.namenode.http-address</name><value>${{ http }}</value></property>
  <property><name>hadoop.tmp.dir</name><value>${env.MESOS_SANDBOX}/tmp</value></property>
  <property><name>hadoop.user.group.static.mapping.overrides</name><value>dr.who=;hdfs=supergroup</value></property>
{% if server == "namenode" %}
  <property><name>dfs.namenode.rpc-bind-host</name><value>{{bind_address}}</value></property>
  <property><name>dfs.namenode.http-bind-host</name><value>{{bind_address}}</value></property>
  <property><name>dfs.namenode.name.dir</name><value>file://${env.MESOS_SANDBOX}/data/name</value></property>
  <property><name>dfs.reformat.disabled</name><value>true</value></property>
  <property><name>dfs.hosts.exclude</name><value>${env.MESOS_SANDBOX}/excluded</value></property>
  <!-- Agents need no reverse DNS. -->
  <property><name>dfs.namenode.datanode.registration.ip-hostname-check</name><value>false</value></property>
  <property><name>dfs.namenode.avoid.read.stale.datanode</name><value>true</value></property>
  <property><name>dfs.namenode.avoid.write.stale.datanode</name><value>true</value></property>
  <property><name>dfs.namenode.safemode.extension</name><value>5000</value></property>
  <property><name>dfs.namenode.decommission.interval</name><value>5s</value></property>
  <!-- The NameNode scans under-replicated blocks in a cycle. By default, new blocks that cannot get a third replica
       keep it from returning to those of a leaving DataNode for two hours. -->
  <property><name>dfs.namenode.replication.work.multiplier.per.iteration</name><value>100</value></property>
  <property><name>dfs.namenode.redundancy.queue.restart.iterations</name><value>100</value></property>
  <!-- By default a DataNode copies two blocks in 3 s, however small they are. The gate waits for those copies. -->
  <property><name>dfs.namenode.replication.max-streams</name><value>20</value></property>
  <property><name>dfs.namenode.replication.max-streams-hard-limit</name><value>40</value></property>
{% elif server == "datanode" %}
  <property><name>dfs.datanode.hostname</name><value>{{host}}</value></property>
  <property><name>dfs.datanode.address</name><value>{{bind_address}}:{{port.data}}</value></property>
  <property><name>dfs.datanode.ipc.address</name><value>{{bind_address}}:{{port.ipc}}</value></property>
  <property><name>dfs.datanode.http.address</name><value>{{bind_address}}:{{port.http}}</value></property>
  <property><name>dfs.datanode.data.dir</name><value>file://${env.MESOS_SANDBOX}/data/blocks</value></property>
  <!-- Without this, a power cut can lose a file that was closed. -->
  <property><name>dfs.datanode.synconclose</name><value>true</value></property>
  <!-- For WebHDFS, whose writes a DataNode makes. -->
  <property><name>dfs.client.block.write.replace-datanode-on-failure.min-replication</name><value>2</value></property>
{% else %}
  <property><name>dfs.namenode.secondary.http-address</name><value>{{bind_address}}:{{port.http}}</value></property>
  <property><name>dfs.namenode.checkpoint.dir</name><value>file://${env.MESOS_SANDBOX}/data/checkpoint</value></property>
{% endif %}
{% for key in settings %}
  <property><name>${{ key | e }}</name><value>${{ settings[key] | e }}</value></property>
{% endfor %}
</configuration>

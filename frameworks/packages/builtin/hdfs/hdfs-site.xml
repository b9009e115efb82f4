<configuration>
{% if not ha %}
  <property><name>dfs.namenode.http-address</name><value>${{ variables.NAMENODE_HTTP }}</value></property>
{% elif server != "journal" %}
  <property><name>dfs.nameservices</name><value>${{ name }}</value></property>
  <property><name>dfs.ha.namenodes.${{ name }}</name><value>${{ "nn0,nn1" if server == "namenode" else "${env.NAMENODE_IDS}" }}</value></property>
{% include "failover.xml" %}
{% endif %}
  <property><name>dfs.blocksize</name><value>${{ block_size | e }}</value></property>
  <property><name>hadoop.tmp.dir</name><value>${env.MESOS_SANDBOX}/tmp</value></property>
  <property><name>hadoop.user.group.static.mapping.overrides</name><value>dr.who=;hdfs=supergroup</value></property>
{% if server == "namenode" %}
  <property><name>dfs.namenode.rpc-bind-host</name><value>{{bind_address}}</value></property>
  <property><name>dfs.namenode.http-bind-host</name><value>{{bind_address}}</value></property>
{% if second_name_dir %}
  <property><name>dfs.namenode.name.dir</name><value>file://${env.MESOS_SANDBOX}/data/name,file://${env.MESOS_SANDBOX}/${env.SECOND_NAME_DIR}</value></property>
  <!-- Otherwise the NameNode would continue without a directory that has failed, and a recovery from it would lose files. -->
  <property><name>dfs.namenode.edits.dir.required</name><value>${dfs.namenode.name.dir}</value></property>
{% else %}
  <property><name>dfs.namenode.name.dir</name><value>file://${env.MESOS_SANDBOX}/data/name</value></property>
{% endif %}
{% if ha %}
  <property><name>dfs.nameservice.id</name><value>${{ name }}</value></property>
  <property><name>dfs.ha.namenode.id</name><value>nn{{instance}}</value></property>
  <!-- A NameNode needs an address of its peer even while that one is not placed, so it gets one that rejects it.
       The later property wins. -->
{% for kind in ["rpc", "http"] %}
  <property><name>dfs.namenode.${{ kind }}-address.${{ name }}.nn0</name><value>{{host}}:{{port.zkfc}}</value></property>
  <property><name>dfs.namenode.${{ kind }}-address.${{ name }}.nn1</name><value>{{host}}:{{port.zkfc}}</value></property>
  {{members "<property><name>dfs.namenode.${{ kind }}-address.${{ name }}.nn{index}</name><value>{host}:{port.${{ kind }}}</value></property>" ""}}
{% endfor %}
  {{members "<property><name>dfs.ha.zkfc.port.${{ name }}.nn{index}</name><value>{port.zkfc}</value></property>" ""}}
  <property><name>dfs.namenode.shared.edits.dir</name><value>qjournal://${env.JOURNAL_AUTHORITY}/${{ name }}</value></property>
  <property><name>dfs.ha.automatic-failover.enabled</name><value>true</value></property>
  <property><name>ha.zookeeper.quorum</name><value>${env.ZOOKEEPER}</value></property>
  <!-- The JournalNodes accept only the latest active NameNode, so the old one needs no other fencing. -->
  <property><name>dfs.ha.fencing.methods</name><value>shell(true)</value></property>
  <property><name>ha.failover-controller.graceful-fence.connection.retries</name><value>0</value></property>
  <!-- A restarted JournalNode takes part again from the next log segment. The gate waits for that. -->
  <property><name>dfs.ha.log-roll.period</name><value>60s</value></property>
  <property><name>dfs.ha.tail-edits.period</name><value>10s</value></property>
  <!-- After a failover, writes should already avoid a DataNode on the lost host. -->
  <property><name>dfs.namenode.stale.datanode.interval</name><value>15000</value></property>
{% endif %}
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
{% if ha %}
  <property><name>dfs.namenode.rpc-address.${{ name }}.nn0</name><value>${env.NAMENODE_RPC_0}</value></property>
  <property><name>dfs.namenode.rpc-address.${{ name }}.nn1</name><value>${env.NAMENODE_RPC_1}</value></property>
{% endif %}
  <!-- By default a DataNode keeps 1 GiB free, so that a small volume stores nothing. -->
  <property><name>dfs.datanode.round-robin-volume-choosing-policy.additional-available-space</name><value>0</value></property>
  <!-- Without this, a power cut can lose a file that was closed. -->
  <property><name>dfs.datanode.synconclose</name><value>true</value></property>
  <!-- For WebHDFS, whose writes a DataNode makes. -->
  <property><name>dfs.client.block.write.replace-datanode-on-failure.min-replication</name><value>2</value></property>
{% elif server == "journal" %}
  <property><name>dfs.journalnode.rpc-address</name><value>{{bind_address}}:{{port.rpc}}</value></property>
  <property><name>dfs.journalnode.http-address</name><value>{{bind_address}}:{{port.http}}</value></property>
  <property><name>dfs.journalnode.edits.dir</name><value>${env.MESOS_SANDBOX}/data/journal</value></property>
  <!-- An empty JournalNode copies the journal from these. -->
  <property><name>dfs.namenode.shared.edits.dir</name><value>qjournal://{{members "{host}:{port.rpc}" ";"}}/${{ name }}</value></property>
  <property><name>dfs.journalnode.enable.sync.format</name><value>true</value></property>
  <property><name>dfs.journalnode.sync.interval</name><value>10000</value></property>
{% else %}
  <property><name>dfs.namenode.secondary.http-address</name><value>{{bind_address}}:{{port.http}}</value></property>
  <property><name>dfs.namenode.checkpoint.dir</name><value>file://${env.MESOS_SANDBOX}/data/checkpoint</value></property>
{% endif %}
{% for key in settings %}
  <property><name>${{ key | e }}</name><value>${{ settings[key] | e }}</value></property>
{% endfor %}
</configuration>

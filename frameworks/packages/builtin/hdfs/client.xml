{% set namenodes = address(name ~ "-namenode", "rpc") | split(",") | list %}
<configuration>
{% if ha %}
  <property><name>fs.defaultFS</name><value>hdfs://${{ name }}</value></property>
  <property><name>dfs.nameservices</name><value>${{ name }}</value></property>
  <property><name>dfs.ha.namenodes.${{ name }}</name><value>${{ "nn0,nn1" if namenodes | length > 1 else "nn0" }}</value></property>
{% for namenode in namenodes %}
  <property><name>dfs.namenode.rpc-address.${{ name }}.nn${{ loop.index0 }}</name><value>${{ namenode }}</value></property>
{% endfor %}
{% include "failover.xml" %}
{% else %}
  <property><name>fs.defaultFS</name><value>hdfs://${{ namenodes[0] }}</value></property>
{% endif %}
{% if "dfs.blocksize" in settings or volume_size < 1024 %}
  <property><name>dfs.blocksize</name><value>${{ settings["dfs.blocksize"] | default("16m") | e }}</value></property>
{% endif %}
  <property><name>dfs.client.block.write.replace-datanode-on-failure.min-replication</name><value>2</value></property>
</configuration>

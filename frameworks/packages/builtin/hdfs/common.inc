{% if not home %}
image: ${{ image | json }}
{% endif %}
partition: keep
# An older Hadoop may be unable to read what a newer one wrote, so a failed update is not reverted.
update: {on_failure: pause, progress_deadline_seconds: 3600}
{% if metrics %}
labels: {prometheus.port: http, prometheus.path: /prom}
{% endif %}
env:
  HADOOP_HOME: ${{ (home or "/opt/hadoop") | json }}
  # The superuser of HDFS, whichever Unix user runs the servers.
  HADOOP_USER_NAME: hdfs
  JAVA_OPTIONS: ${{ java_options | json }}
  MALLOC_ARENA_MAX: "4"
  BIND_ADDRESS: "{{bind_address}}"
{% if ha %}
  NAMESERVICE: "${{ name }}"
{% endif %}
{% for variable, value in variables | items %}
  ${{ variable }}: ${{ value | json }}
{% endfor %}
files:
  - {path: hdfs, mode: "0555", source: hdfs.sh}
{% for script in ["http.sh"] + scripts %}
  - {path: ${{ script }}, source: ${{ script }}}
{% endfor %}
  - {path: conf/log4j.properties, source: log4j.properties}
  - path: conf/hdfs-site.xml
    content: |
      {% filter indent(6, true) %}{% include "hdfs-site.xml" %}{% endfilter +%}
  - path: conf/core-site.xml
    content: |
      <configuration>
{% if ha %}
        <property><name>fs.defaultFS</name><value>hdfs://${{ name }}</value></property>
{% elif server == "namenode" %}
        <property><name>fs.defaultFS</name><value>hdfs://{{host}}:{{port.rpc}}</value></property>
{% else %}
        <property><name>fs.defaultFS</name><value>hdfs://{{service.${{ name }}-namenode.rpc}}</value></property>
{% endif %}
{% if metrics %}
        <property><name>hadoop.prometheus.endpoint.enabled</name><value>true</value></property>
{% endif %}
      </configuration>

{% set namenode = "port." if server == "namenode" else "service." ~ name ~ "-namenode." %}
{% set host = "{{host}}:" if server == "namenode" else "" %}
{% set rpc = host ~ "{{" ~ namenode ~ "rpc}}" %}
{% set http = host ~ "{{" ~ namenode ~ "http}}" %}
{% if not home %}
image: ${{ image | json }}
{% endif %}
partition: keep
# An older Hadoop may be unable to read what a newer one wrote, so a failed update is not reverted.
update: {on_failure: pause, progress_deadline_seconds: 3600}
env:
  HADOOP_HOME: ${{ (home or "/opt/hadoop") | json }}
  # The superuser of HDFS, whichever Unix user runs the servers.
  HADOOP_USER_NAME: hdfs
  JAVA_OPTIONS: ${{ java_options | json }}
  BIND_ADDRESS: "{{bind_address}}"
  NAMENODE_HTTP: "${{ http }}"
files:
  - path: hdfs
    mode: "0555"
    content: |
      {% filter indent(6, true) %}{% include "hdfs.sh" %}{% endfilter +%}
  - path: http.sh
    content: |
      {% filter indent(6, true) %}{% include "http.sh" %}{% endfilter +%}
  - path: conf/log4j.properties
    content: |
      {% filter indent(6, true) %}{% include "log4j.properties" %}{% endfilter +%}
  - path: conf/hdfs-site.xml
    content: |
      {% filter indent(6, true) %}{% include "hdfs-site.xml" %}{% endfilter +%}
  - path: conf/core-site.xml
    content: |
      <configuration>
        <property><name>fs.defaultFS</name><value>hdfs://${{ rpc }}</value></property>
      </configuration>

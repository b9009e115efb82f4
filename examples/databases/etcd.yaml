# etcd with three members. Each agent needs Debian's packages etcd-server and etcd-client.
id: etcd
instances: 3
cpus: 0.2
limits: {cpus: 2}
mem: 256MiB
ports: [{name: client}, {name: peer}]
volumes: [{persistent: {size: 1GiB}, path: data}]
constraints: [[hostname, UNIQUE]]
partition: keep

members:
  # Succeeds only if every member can commit.
  gate: etcdctl --endpoints {{host}}:{{port.client}} endpoint health --cluster
generated: {token: uuid}

argv: [etcd]
env:
  ETCD_NAME: m{{instance}}
  ETCD_DATA_DIR: data/etcd
  ETCD_INITIAL_CLUSTER: '{{members "m{index}=http://{host}:{port.peer}" ","}}'
  ETCD_INITIAL_CLUSTER_TOKEN: "{{generated.token}}"
  ETCD_LISTEN_PEER_URLS: http://{{bind_address}}:{{port.peer}}
  ETCD_INITIAL_ADVERTISE_PEER_URLS: http://{{host}}:{{port.peer}}
  ETCD_LISTEN_CLIENT_URLS: http://{{bind_address}}:{{port.client}}
  ETCD_ADVERTISE_CLIENT_URLS: http://{{host}}:{{port.client}}
  # A member that returns does not force an election.
  ETCD_PRE_VOTE: "true"
  # These keep the data and the write-ahead log, which grows in files of 64 MB, within the volume.
  ETCD_QUOTA_BACKEND_BYTES: "268435456"
  ETCD_AUTO_COMPACTION_RETENTION: 1h

readiness:
  http: {port: client, path: /health}     # succeeds only with a quorum
kill_grace_seconds: 30

# Needs the package kafka, and confluent-kafka for the agents' Python.
id: web
role: web
command: exec python3 web.py
cpus: 1
mem: 128MiB
ports: [{name: http}]
env: {BROKERS: "{{service.kafka.client}}"}
files: [{path: web.py, source: web.py, template: false}]
readiness: {http: {port: http, path: /health}}
update: {min_ready_seconds: 1}

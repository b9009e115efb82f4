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
  metrics: {type: boolean, default: false, description: serve metrics for Prometheus}
  s3_access_key: {type: string, default: "", description: ROLE/NAME of the secret with the access key id for S3}
  s3_secret_key: {type: string, default: "", description: ROLE/NAME of the secret with the secret access key for S3}
  stopped_jobs: {type: string, default: "", description: "the savepoints that the action stop has recorded for resume"}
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
actions:
  submit:
    description: start a job from a jar
    parameters:
      jar: &jar {type: string, description: "URL of the job's jar, or its path in the JobManager's container"}
      entry_class: &entry_class {type: string, default: "", description: "main class, by default the one that the jar names"}
      arguments: &arguments {type: list, default: [], description: arguments of the main class}
      configuration: &configuration {type: map, default: {}, description: settings of the job}
    steps: |
      {% set interval = settings["execution.checkpointing.interval"] | default("1min") %}
      {% set verb = "submit " ~ interval | json | shell %}{% include "start-job.yaml.in" %}
  savepoint:
    description: take savepoints of running jobs, which keep running
    parameters:
      job: &job {type: string, default: "", description: "id or name of a job, by default all"}
    steps: |
      - service: ${{ name }}
        command: ${{ ("sh jobs.sh savepoint " ~ job | shell) | json }}
  stop:
    description: stop running jobs with savepoints, and record those for resume
    parameters:
      job: *job
    steps: |
      - service: ${{ name }}
        command: ${{ ("sh jobs.sh stop " ~ job | shell) | json }}
      - service: ${{ name }}
        command: ${{ ("sh jobs.sh record " ~ stopped_jobs | shell) | json }}
        output: STOPPED
        always: true
      - {set: {stopped_jobs: $STOPPED}, when: STOPPED, always: true}
      - service: ${{ name }}
        command: rm -rf stopping
  resume:
    description: start a stopped job from its savepoint
    parameters:
      job: {type: string, default: "", description: "id or name of the job, if several are stopped"}
      jar: *jar
      entry_class: *entry_class
      arguments: *arguments
      configuration: *configuration
    steps: |
      {% if not stopped_jobs %}${{ fail("no job is stopped; the action submit starts a new one") }}{% endif %}
      {% set verb = "resume " ~ stopped_jobs | shell ~ " " ~ job | shell %}{% include "start-job.yaml.in" +%}
      - service: ${{ name }}
        command: ${{ ("sh jobs.sh forget " ~ stopped_jobs | shell ~ " " ~ job | shell) | json }}
        output: STOPPED
      - {set: {stopped_jobs: $STOPPED}}

# promtool test rules alerts-test.yml
#
# Each test is healthy for 20 minutes and then has its fault. Series have the labels that the configuration in docs/reference/metrics/README.md gives them.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: 'target-down'
    interval: 1m
    input_series:
      - {series: 'up{instance="n1:5050",job="proffer-master"}', values: 1x20 0x20}
      - {series: 'up{instance="db:9100",job="node"}', values: 0x41}
    alert_rule_test:
      - {eval_time: 19m, alertname: target-down, exp_alerts: []}
      - eval_time: 35m
        alertname: target-down
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: 'Prometheus cannot scrape n1:5050'
              description: 'Alerts that need its metrics cannot fire. The targets page of Prometheus shows the error.'
  - name: 'no-leader: masters have no leader'
    interval: 1m
    input_series:
      - {series: 'proffer_master_has_leader{instance="n1:5050",job="proffer-master"}', values: 1x20 0x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: no-leader, exp_alerts: []}
      - eval_time: 35m
        alertname: no-leader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'The cluster has no leader'
              description: 'Running tasks continue, but no new tasks start. `proffer masters ls` shows the group.'
  - name: 'no-leader: no master is scraped'
    interval: 1m
    input_series:
      - {series: 'proffer_master_has_leader{instance="n1:5050",job="proffer-master"}', values: 1x20 stale}
    alert_rule_test:
      - {eval_time: 19m, alertname: no-leader, exp_alerts: []}
      - eval_time: 35m
        alertname: no-leader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'The cluster has no leader'
              description: 'Running tasks continue, but no new tasks start. `proffer masters ls` shows the group.'
  - name: 'no-spare-master'
    interval: 1m
    input_series:
      - {series: 'proffer_master_members_spare{instance="n1:5050",job="proffer-master"}', values: 1x20 0x20}
      - {series: 'proffer_master_members{instance="n1:5050",job="proffer-master",role="voter"}', values: 3x41}
      - {series: 'proffer_master_members_spare{instance="alone:5050",job="proffer-master"}', values: 0x41}
      - {series: 'proffer_master_members{instance="alone:5050",job="proffer-master",role="voter"}', values: 1x41}
    alert_rule_test:
      - {eval_time: 19m, alertname: no-spare-master, exp_alerts: []}
      - eval_time: 35m
        alertname: no-spare-master
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: 'One more master failure would lose the quorum'
              description: 'A master is unreachable. `proffer masters ls` shows which one.'
  - name: 'master-away'
    interval: 1m
    input_series:
      - {series: 'proffer_master_members_away{instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: master-away, exp_alerts: []}
      - eval_time: 35m
        alertname: master-away
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 masters are unreachable'
              description: '`proffer masters ls` shows which ones.'
  - name: 'agents-returning'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agents{instance="n1:5050",job="proffer-master",state="recovered"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: agents-returning, exp_alerts: []}
      - eval_time: 35m
        alertname: agents-returning
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master, state: recovered}
            exp_annotations:
              summary: '2 agents have not reregistered since the last election'
  - name: 'agent-away'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agents_silent{instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: agent-away, exp_alerts: []}
      - eval_time: 35m
        alertname: agent-away
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 agents are unresponsive'
              description: '`proffer agents` shows which ones, and since when.'
  - name: 'agent-disk-full'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agents_disk_full{instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: agent-disk-full, exp_alerts: []}
      - eval_time: 35m
        alertname: agent-disk-full
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 agents have a full disk, and start no tasks'
              description: '`proffer status` shows which ones.'
  - name: 'agent-disk-stalled'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agent_problems{finding="agent-disk-stalled",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: agent-disk-stalled, exp_alerts: []}
      - eval_time: 35m
        alertname: agent-disk-stalled
        exp_alerts:
          - exp_labels: {severity: critical, finding: agent-disk-stalled, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 agents have a hung disk, and start no tasks'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'agent-cloned'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agent_problems{finding="agent-cloned",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: agent-cloned, exp_alerts: []}
      - eval_time: 35m
        alertname: agent-cloned
        exp_alerts:
          - exp_labels: {severity: critical, finding: agent-cloned, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 agents have a copy that tries to register'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'agent-refused'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agent_problems{finding="agent-refused",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: agent-refused, exp_alerts: []}
      - eval_time: 35m
        alertname: agent-refused
        exp_alerts:
          - exp_labels: {severity: critical, finding: agent-refused, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 agents are refused, because they lack their certificate'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'agent-loopback'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agent_problems{finding="agent-loopback",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: agent-loopback, exp_alerts: []}
      - eval_time: 35m
        alertname: agent-loopback
        exp_alerts:
          - exp_labels: {severity: warning, finding: agent-loopback, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 remote agents listen only on a loopback address'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'master-unpromoted'
    interval: 1m
    input_series:
      - {series: 'proffer_master_members{role="learner",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
      - {series: 'proffer_master_leads{instance="n1:5050",job="proffer-master"}', values: 1x41}
    alert_rule_test:
      - {eval_time: 19m, alertname: master-unpromoted, exp_alerts: []}
      - eval_time: 35m
        alertname: master-unpromoted
        exp_alerts:
          - exp_labels: {severity: warning, role: learner, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 masters are only learners'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'standby-away'
    interval: 1m
    input_series:
      - {series: 'proffer_master_scheduler_problems{finding="standby-away",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: standby-away, exp_alerts: []}
      - eval_time: 35m
        alertname: standby-away
        exp_alerts:
          - exp_labels: {severity: warning, finding: standby-away, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 standbys are down, and their schedulers have no other'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'credential-stale'
    interval: 1m
    input_series:
      - {series: 'proffer_master_scheduler_problems{finding="credential-stale",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: credential-stale, exp_alerts: []}
      - eval_time: 35m
        alertname: credential-stale
        exp_alerts:
          - exp_labels: {severity: warning, finding: credential-stale, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 schedulers need a new token before their next start'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'dns-loopback'
    interval: 1m
    input_series:
      - {series: 'proffer_master_scheduler_problems{finding="dns-loopback",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: dns-loopback, exp_alerts: []}
      - eval_time: 35m
        alertname: dns-loopback
        exp_alerts:
          - exp_labels: {severity: warning, finding: dns-loopback, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 DNS servers answer with a loopback address'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'volume-lost'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agent_problems{finding="volume-lost",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: volume-lost, exp_alerts: []}
      - eval_time: 35m
        alertname: volume-lost
        exp_alerts:
          - exp_labels: {severity: critical, finding: volume-lost, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 persistent volumes are missing or unusable'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'volume-stranded'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agent_problems{finding="volume-stranded",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: volume-stranded, exp_alerts: []}
      - eval_time: 35m
        alertname: volume-stranded
        exp_alerts:
          - exp_labels: {severity: critical, finding: volume-stranded, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 persistent volumes do not fit on their agents'
              description: '`proffer status` shows which ones, and what to do.'
  - name: 'network-failed'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agents_network_failed{instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: network-failed, exp_alerts: []}
      - eval_time: 35m
        alertname: network-failed
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: 'The default network of 2 agents has stopped working'
              description: '`proffer status` shows which ones, and how to repair them.'
  - name: 'drain-slow'
    interval: 1m
    input_series:
      - {series: 'proffer_master_agents_draining_late{instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: drain-slow, exp_alerts: []}
      - eval_time: 35m
        alertname: drain-slow
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 agents still have tasks after the grace period of their drain'
  - name: 'framework-away'
    interval: 1m
    input_series:
      - {series: 'proffer_master_tasks_unattended{instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: framework-away, exp_alerts: []}
      - eval_time: 35m
        alertname: framework-away
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: 'The schedulers of 2 tasks are not connected'
              description: 'The tasks are killed when the failover timeout of their framework expires.'
  - name: 'backup-old'
    interval: 1m
    input_series:
      - {series: 'proffer_master_backup_age_seconds{instance="n1:5050",job="proffer-master"}', values: 0x20 90000x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: backup-old, exp_alerts: []}
      - eval_time: 35m
        alertname: backup-old
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: 'A master has no backup of the last day'
              description: 'It cannot write to its `backup_dir`. Its log has the cause.'
  - name: 'restored'
    interval: 1m
    input_series:
      - {series: 'proffer_master_workload_findings{instance="n1:5050",job="proffer-master",finding="restored"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: restored, exp_alerts: []}
      - eval_time: 35m
        alertname: restored
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5050', job: proffer-master, finding: restored}
            exp_annotations:
              summary: 'Workloads are held after a restore'
              description: '`proffer status` lists them with their commands.'
  - name: 'job-local-state'
    interval: 1m
    input_series:
      - {series: 'proffer_master_workload_findings{instance="n1:5050",job="proffer-master",finding="job-local-state"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-local-state, exp_alerts: []}
      - eval_time: 35m
        alertname: job-local-state
        exp_alerts:
          - exp_labels: {severity: info, instance: 'n1:5050', job: proffer-master, finding: job-local-state}
            exp_annotations:
              summary: 'Streaming jobs may have their state on only one host'
              description: 'Give them a shared directory or a bucket as their store.'
  - name: 'team-at-share'
    interval: 1m
    input_series:
      - {series: 'proffer_master_team_shares_reached{instance="n1:5050",job="proffer-master",team="web"}', values: _x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: team-at-share, exp_alerts: []}
      - eval_time: 35m
        alertname: team-at-share
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master, team: web}
            exp_annotations:
              summary: 'Team web has reached its share of a limit'
              description: '`proffer status` names the limit.'
  - name: 'role-starved'
    interval: 1m
    input_series:
      - {series: 'proffer_master_role_quota_used_cpus{instance="n1:5050",job="proffer-master",role="web"}', values: 1x41}
      - {series: 'proffer_master_role_guaranteed_cpus{instance="n1:5050",job="proffer-master",role="web"}', values: 4x41}
      - {series: 'proffer_master_role_waiting_frameworks{instance="n1:5050",job="proffer-master",role="web"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: role-starved, exp_alerts: []}
      - eval_time: 35m
        alertname: role-starved
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master, role: web}
            exp_annotations:
              summary: 'Role web is waiting for resources that its quota guarantees'
              description: '`proffer why` shows the reason.'
  - name: 'role-waits'
    interval: 1m
    input_series:
      - {series: 'proffer_master_role_waiting_frameworks{instance="n1:5050",job="proffer-master",role="web"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: role-waits, exp_alerts: []}
      - eval_time: 35m
        alertname: role-waits
        exp_alerts:
          - exp_labels: {severity: info, instance: 'n1:5050', job: proffer-master, role: web}
            exp_annotations:
              summary: '2 frameworks of role web are waiting for offers'
  - name: 'cluster-idle'
    interval: 1m
    input_series:
      - {series: 'proffer_master_allocation_stalls{finding="cluster-idle",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: cluster-idle, exp_alerts: []}
      - eval_time: 35m
        alertname: cluster-idle
        exp_alerts:
          - exp_labels: {severity: critical, finding: cluster-idle, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: 'The cluster is idle, although the waiting tasks of 2 framework roles fit'
              description: '`proffer status` shows which ones, and `proffer why` what they wait for.'
  - name: 'role-below-share'
    interval: 1m
    input_series:
      - {series: 'proffer_master_allocation_stalls{finding="role-below-share",instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: role-below-share, exp_alerts: []}
      - eval_time: 35m
        alertname: role-below-share
        exp_alerts:
          - exp_labels: {severity: warning, finding: role-below-share, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 framework roles are below their fair share, and their tasks do not start'
              description: '`proffer status` shows which ones, and `proffer why` what they wait for.'
  - name: 'offers-held'
    interval: 1m
    input_series:
      - {series: 'proffer_master_frameworks_held_back{instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: offers-held, exp_alerts: []}
      - eval_time: 35m
        alertname: offers-held
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 frameworks hold offers that other frameworks are waiting for, or have a backlog'
  - name: 'master-behind'
    interval: 1m
    input_series:
      - {series: 'proffer_master_members_behind{instance="n1:5050",job="proffer-master"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: master-behind, exp_alerts: []}
      - eval_time: 35m
        alertname: master-behind
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: '2 masters do not keep up with the leader'
              description: '`proffer masters ls` shows which ones.'
  - name: 'master-disk-stalled'
    interval: 1m
    input_series:
      - {series: 'proffer_master_log_write_pending_seconds{instance="n1:5050",job="proffer-master"}', values: 0x20 30x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: master-disk-stalled, exp_alerts: []}
      - eval_time: 35m
        alertname: master-disk-stalled
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: 'The disk of master n1:5050 hangs'
              description: 'A write to its log has been pending for 30 s.'
  - name: 'master-overloaded'
    interval: 1m
    input_series:
      - {series: 'proffer_master_queue_delay_seconds_sum{instance="n1:5050",job="proffer-master",queue="agents"}', values: 0+1x20 70+50x20}
      - {series: 'proffer_master_queue_delay_seconds_count{instance="n1:5050",job="proffer-master",queue="agents"}', values: 0+100x41}
    alert_rule_test:
      - {eval_time: 19m, alertname: master-overloaded, exp_alerts: []}
      - eval_time: 35m
        alertname: master-overloaded
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master, queue: agents}
            exp_annotations:
              summary: 'Requests wait too long in the agents queue of n1:5050'
              description: 'Running tasks continue, and new ones start later. Give the master more CPU, or launch fewer tasks.'
  - name: 'space-low'
    interval: 1m
    input_series:
      - {series: 'proffer_master_state_bytes{instance="n1:5050",job="proffer-master"}', values: 70x20 90x20}
      - {series: 'proffer_master_state_max_bytes{instance="n1:5050",job="proffer-master"}', values: 100x41}
    alert_rule_test:
      - {eval_time: 19m, alertname: space-low, exp_alerts: []}
      - eval_time: 35m
        alertname: space-low
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: 'Framework state uses more than 80 % of its limit in the masters'
              description: 'Raise `state-bytes-max` on all masters, or delete framework state that is no longer needed.'
  - name: 'space-low: disk'
    interval: 1m
    input_series:
      - {series: 'proffer_master_disk_low{instance="n1:5050",job="proffer-master"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: space-low, exp_alerts: []}
      - eval_time: 35m
        alertname: space-low
        exp_alerts:
          - exp_labels: {severity: warning, resource: disk, instance: 'n1:5050', job: proffer-master}
            exp_annotations:
              summary: 'The disk of master n1:5050 is low on space or inodes'
              description: 'Delete files there. On a full disk, the master stops once its log has used its reserve.'
  - name: 'flapping: down for 45 s of each minute, and up at every evaluation'
    interval: 15s
    input_series:
      - series: 'proffer_services_instances_ready{instance="n1:8090",job="proffer-schedulers",service="web"}'
        values: &flapping 1x80 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1 0x2 1
      - {series: 'proffer_services_instances_wanted{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 1x112}
      - {series: 'proffer_stream_job_up{instance="n1:5053",job="proffer-schedulers",exported_job="clicks"}', values: *flapping}
    alert_rule_test:
      - {eval_time: 22m, alertname: service-short, exp_alerts: []}
      - {eval_time: 22m, alertname: job-behind, exp_alerts: []}
      - eval_time: 26m
        alertname: service-short
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: 'Service web has too few ready instances, or is flapping'
              description: '`proffer service show web` shows why the other instances are not ready.'
      - eval_time: 26m
        alertname: job-behind
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5053', job: proffer-schedulers, exported_job: clicks}
            exp_annotations:
              summary: 'Job clicks has growing lag, completes no snapshots, or is flapping'
              description: '`proffer stream show clicks` shows its steps.'
    # The rule of docs/guides/monitor.md.
    promql_expr_test:
      - expr: &guide count_over_time((proffer_services_instances_ready == 0 and proffer_services_instances_wanted > 0)[2m:5s]) > 12
        eval_time: 21m
        exp_samples: []
      - expr: *guide
        eval_time: 22m
        exp_samples: [{labels: '{instance="n1:8090",job="proffer-schedulers",service="web"}', value: 18}]
  - name: 'service-short'
    interval: 1m
    input_series:
      - {series: 'proffer_services_instances_ready{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 3x20 2x20}
      - {series: 'proffer_services_instances_wanted{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 3x41}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-short, exp_alerts: []}
      - eval_time: 35m
        alertname: service-short
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: 'Service web has too few ready instances, or is flapping'
              description: '`proffer service show web` shows why the other instances are not ready.'
  - name: 'service-failing: crash loop'
    interval: 1m
    input_series:
      - {series: 'proffer_services_instances_crash_looping{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-failing, exp_alerts: []}
      - eval_time: 35m
        alertname: service-failing
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: 'Service web fails repeatedly, or its rollout failed'
              description: '`proffer service show web` shows the reason.'
  - name: 'service-failing: paused update'
    interval: 1m
    input_series:
      - {series: 'proffer_services_update_paused{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-failing, exp_alerts: []}
      - eval_time: 35m
        alertname: service-failing
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: 'Service web fails repeatedly, or its rollout failed'
              description: '`proffer service show web` shows the reason.'
  - name: 'service-failing: reverted update'
    interval: 1m
    input_series:
      - {series: 'proffer_services_update_reverted{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-failing, exp_alerts: []}
      - eval_time: 35m
        alertname: service-failing
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: 'Service web fails repeatedly, or its rollout failed'
              description: '`proffer service show web` shows the reason.'
  - name: 'service-held'
    interval: 1m
    input_series:
      - {series: 'proffer_services_instances_held{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-held, exp_alerts: []}
      - eval_time: 35m
        alertname: service-held
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: 'Service web holds 2 instances, because starting them would lose data'
              description: '`proffer service show web` shows what to do.'
  - name: 'service-outdated'
    interval: 1m
    input_series:
      - {series: 'proffer_services_instances_outdated{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-outdated, exp_alerts: []}
      - eval_time: 35m
        alertname: service-outdated
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: '2 instances of service web have outdated addresses'
              description: '`proffer service show web` shows what to do.'
  - name: 'service-warning'
    interval: 1m
    input_series:
      - {series: 'proffer_services_instances_warning{instance="n1:8090",job="proffer-schedulers",service="ingress"}', values: 0x20 2x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-warning, exp_alerts: []}
      - eval_time: 35m
        alertname: service-warning
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:8090', job: proffer-schedulers, service: ingress}
            exp_annotations:
              summary: '2 instances of service ingress report a problem'
              description: '`proffer status` shows the warning.'
  - name: 'service-labels'
    interval: 1m
    input_series:
      - {series: 'proffer_services_labels_ignored{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-labels, exp_alerts: []}
      - eval_time: 35m
        alertname: service-labels
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: 'A label of service web is ignored'
              description: '`proffer service show web` shows why.'
  - name: 'service-restarts'
    interval: 1m
    input_series:
      - {series: 'proffer_services_restarts_total{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 0x14 1x5 2+1x20}
      - {series: 'proffer_services_instances_wanted{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 1x41}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-restarts, exp_alerts: []}
      - eval_time: 35m
        alertname: service-restarts
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: 'Instances of service web restart frequently'
              description: '`proffer service show web` shows the reason.'
  - name: 'service-restarts: a large service loses an agent, and then crashes'
    interval: 1m
    input_series:
      - {series: 'proffer_services_restarts_total{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 0x14 5x5 20+20x20}
      - {series: 'proffer_services_instances_wanted{instance="n1:8090",job="proffer-schedulers",service="web"}', values: 100x41}
    alert_rule_test:
      - {eval_time: 19m, alertname: service-restarts, exp_alerts: []}
      - eval_time: 35m
        alertname: service-restarts
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:8090', job: proffer-schedulers, service: web}
            exp_annotations:
              summary: 'Instances of service web restart frequently'
              description: '`proffer service show web` shows the reason.'
  - name: 'job-failed'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_job_failed{instance="n1:5053",job="proffer-schedulers",exported_job="bids"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-failed, exp_alerts: []}
      - eval_time: 35m
        alertname: job-failed
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5053', job: proffer-schedulers, exported_job: bids}
            exp_annotations:
              summary: 'Job bids has failed, and will not be restarted'
              description: '`proffer stream show bids` shows the reason.'
  - name: 'job-behind: growing lag, beside a job that catches up'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_lag_seconds{instance="n1:5053",job="proffer-schedulers",exported_job="bids",vertex="source"}', values: 1x20 30+30x20}
      - {series: 'proffer_stream_lag_seconds{instance="n1:5053",job="proffer-schedulers",exported_job="other",vertex="source"}', values: 900-10x41}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-behind, exp_alerts: []}
      - eval_time: 35m
        alertname: job-behind
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5053', job: proffer-schedulers, exported_job: bids}
            exp_annotations:
              summary: 'Job bids has growing lag, completes no snapshots, or is flapping'
              description: '`proffer stream show bids` shows its steps.'
  - name: 'job-behind: no snapshots'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_committed_age_seconds{instance="n1:5053",job="proffer-schedulers",exported_job="bids"}', values: 1x20 60+60x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-behind, exp_alerts: []}
      - eval_time: 35m
        alertname: job-behind
        exp_alerts:
          - exp_labels: {severity: critical, instance: 'n1:5053', job: proffer-schedulers, exported_job: bids}
            exp_annotations:
              summary: 'Job bids has growing lag, completes no snapshots, or is flapping'
              description: '`proffer stream show bids` shows its steps.'
  - name: 'job-behind: a paused source of a job that catches up'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_lag_seconds{instance="n1:5053",job="proffer-schedulers",exported_job="bids",vertex="slow"}', values: 9000-60x40}
      - {series: 'proffer_stream_lag_seconds{instance="n1:5053",job="proffer-schedulers",exported_job="bids",vertex="paused"}', values: 100+60x40}
    alert_rule_test:
      - {eval_time: 35m, alertname: job-behind, exp_alerts: []}
  - name: 'job-behind: a long rebuild, after which the job catches up'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_job_rebuilding{instance="n1:5053",job="proffer-schedulers",exported_job="bids"}', values: 1x20 0x20}
      - {series: 'proffer_stream_committed_age_seconds{instance="n1:5053",job="proffer-schedulers",exported_job="bids"}', values: 0+60x20 1x20}
      - {series: 'proffer_stream_lag_seconds{instance="n1:5053",job="proffer-schedulers",exported_job="bids",vertex="source"}', values: 0+60x20 1190-10x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-behind, exp_alerts: []}
      - {eval_time: 23m, alertname: job-behind, exp_alerts: []}
      - {eval_time: 27m, alertname: job-behind, exp_alerts: []}
  - name: 'job-memory'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_job_memory_ratio{instance="n1:5053",job="proffer-schedulers",exported_job="bids"}', values: 0.7x20 0.8x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-memory, exp_alerts: []}
      - eval_time: 35m
        alertname: job-memory
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5053', job: proffer-schedulers, exported_job: bids}
            exp_annotations:
              summary: 'Job bids is close to its memory limit'
              description: '`proffer stream show bids` names the step that grows.'
  - name: 'job-late-rows'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_job_mostly_late{instance="n1:5053",job="proffer-schedulers",exported_job="bids"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-late-rows, exp_alerts: []}
      - eval_time: 35m
        alertname: job-late-rows
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5053', job: proffer-schedulers, exported_job: bids}
            exp_annotations:
              summary: 'Job bids drops most rows as late'
              description: '`proffer stream show bids` names the step.'
  - name: 'job-no-output'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_job_no_output{instance="n1:5053",job="proffer-schedulers",exported_job="bids"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-no-output, exp_alerts: []}
      - eval_time: 35m
        alertname: job-no-output
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5053', job: proffer-schedulers, exported_job: bids}
            exp_annotations:
              summary: 'Job bids has a step that never emits'
              description: '`proffer stream show bids` names the step.'
  - name: 'job-restarts: restarts'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_job_restarts_total{instance="n1:5053",job="proffer-schedulers",exported_job="bids"}', values: 0x14 1x5 2+1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-restarts, exp_alerts: []}
      - eval_time: 35m
        alertname: job-restarts
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5053', job: proffer-schedulers, exported_job: bids}
            exp_annotations:
              summary: 'Job bids restarts frequently, or reports a problem'
              description: '`proffer stream show bids` shows the reason.'
  - name: 'job-restarts: trouble'
    interval: 1m
    input_series:
      - {series: 'proffer_stream_troubles{instance="n1:5053",job="proffer-schedulers",exported_job="bids"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: job-restarts, exp_alerts: []}
      - eval_time: 35m
        alertname: job-restarts
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5053', job: proffer-schedulers, exported_job: bids}
            exp_annotations:
              summary: 'Job bids restarts frequently, or reports a problem'
              description: '`proffer stream show bids` shows the reason.'
  - name: 'batch-stopped'
    interval: 1m
    input_series:
      - {series: 'proffer_jobs_schedule_stopped{instance="n1:5054",job="proffer-schedulers",name="nightly"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: batch-stopped, exp_alerts: []}
      - eval_time: 35m
        alertname: batch-stopped
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5054', job: proffer-schedulers, name: nightly}
            exp_annotations:
              summary: 'The schedule of batch job nightly is stopped'
              description: '`proffer status` names the permission that its owner has lost.'
  - name: 'batch-failed'
    interval: 1m
    input_series:
      - {series: 'proffer_jobs_failed{instance="n1:5054",job="proffer-schedulers",name="nightly"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 19m, alertname: batch-failed, exp_alerts: []}
      - eval_time: 35m
        alertname: batch-failed
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'n1:5054', job: proffer-schedulers, name: nightly}
            exp_annotations:
              summary: 'Batch job nightly has failed'
              description: '`proffer status` names the run and the cause.'
  - name: 'batch-waiting'
    interval: 1m
    input_series:
      - {series: 'proffer_jobs_waiting{instance="n1:5054",job="proffer-schedulers",name="nightly"}', values: 0x20 1x20}
    alert_rule_test:
      - {eval_time: 29m, alertname: batch-waiting, exp_alerts: []}
      - eval_time: 35m
        alertname: batch-waiting
        exp_alerts:
          - exp_labels: {severity: info, instance: 'n1:5054', job: proffer-schedulers, name: nightly}
            exp_annotations:
              summary: 'Batch job nightly has no running task'
              description: '`proffer why nightly` shows the reason.'
  - name: 'mixed-versions'
    interval: 5m
    input_series:
      - {series: 'proffer_master_build_info{instance="n1:5050",job="proffer-master",version="0.1.3+0a1b2c3d"}', values: 1x300}
      - {series: 'proffer_agent_build_info{instance="n2:5051",job="proffer-agent",version="0.1.3+0a1b2c3d"}', values: 1x300}
      - {series: 'proffer_agent_build_info{instance="n3:5051",job="proffer-agent",version="0.1.0"}', values: _x4 1x296}
    alert_rule_test:
      - {eval_time: 24h, alertname: mixed-versions, exp_alerts: []}
      - eval_time: 25h
        alertname: mixed-versions
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: 'Masters and agents run 2 versions'
              description: 'An upgrade is unfinished. `proffer status` lists the versions.'

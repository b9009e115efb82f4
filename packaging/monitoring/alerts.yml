# Alert rules for Prometheus. docs/reference/metrics/README.md explains the metrics, and alerts-test.yml tests each rule.
groups:
  - name: proffer
    rules:
      - alert: target-down
        expr: up{job=~"proffer.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}
          description: Alerts that need its metrics cannot fire. The targets page of Prometheus shows the error.

      - alert: no-leader
        expr: max(proffer_master_has_leader) == 0 or absent(proffer_master_has_leader)
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: The cluster has no leader
          description: Running tasks continue, but no new tasks start. `proffer masters ls` shows the group.

      - alert: no-spare-master
        expr: proffer_master_members_spare == 0 and on (instance) proffer_master_members{role="voter"} > 1
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: One more master failure would lose the quorum
          description: A master is unreachable. `proffer masters ls` shows which one.

      - alert: master-away
        expr: proffer_master_members_away > 0
        for: 15s
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} masters are unreachable'
          description: '`proffer masters ls` shows which ones.'

      - alert: master-behind
        expr: proffer_master_members_behind > 0
        for: 15s
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} masters do not keep up with the leader'
          description: '`proffer masters ls` shows which ones.'

      - alert: master-unpromoted
        expr: proffer_master_members{role="learner"} > 0 and on (instance) proffer_master_leads == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} masters are only learners'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: standby-away
        expr: proffer_master_scheduler_problems{finding="standby-away"} > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} standbys are down, and their schedulers have no other'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: credential-stale
        expr: proffer_master_scheduler_problems{finding="credential-stale"} > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} schedulers need a new token before their next start'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: dns-loopback
        expr: proffer_master_scheduler_problems{finding="dns-loopback"} > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} DNS servers answer with a loopback address'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: master-disk-stalled
        expr: proffer_master_log_write_pending_seconds > 5
        labels:
          severity: critical
        annotations:
          summary: 'The disk of master {{ $labels.instance }} hangs'
          description: 'A write to its log has been pending for {{ $value }} s.'

      - alert: master-overloaded
        expr: rate(proffer_master_queue_delay_seconds_sum[2m]) / rate(proffer_master_queue_delay_seconds_count[2m]) >= 0.25
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Requests wait too long in the {{ $labels.queue }} queue of {{ $labels.instance }}
          description: Running tasks continue, and new ones start later. Give the master more CPU, or launch fewer tasks.

      - alert: mixed-versions
        expr: count(count by (version) (proffer_master_build_info or proffer_agent_build_info)) > 1
        for: 1d
        labels:
          severity: info
        annotations:
          summary: Masters and agents run {{ $value }} versions
          description: An upgrade is unfinished. `proffer status` lists the versions.

      - alert: agents-returning
        expr: proffer_master_agents{state="recovered"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} agents have not reregistered since the last election'

      - alert: agent-away
        expr: proffer_master_agents_silent > 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} agents are unresponsive'
          description: '`proffer agents` shows which ones, and since when.'

      - alert: agent-disk-full
        expr: proffer_master_agents_disk_full > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} agents have a full disk, and start no tasks'
          description: '`proffer status` shows which ones.'

      - alert: agent-disk-stalled
        expr: proffer_master_agent_problems{finding="agent-disk-stalled"} > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} agents have a hung disk, and start no tasks'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: agent-cloned
        expr: proffer_master_agent_problems{finding="agent-cloned"} > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} agents have a copy that tries to register'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: agent-refused
        expr: proffer_master_agent_problems{finding="agent-refused"} > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} agents are refused, because they lack their certificate'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: agent-loopback
        expr: proffer_master_agent_problems{finding="agent-loopback"} > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} remote agents listen only on a loopback address'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: volume-lost
        expr: proffer_master_agent_problems{finding="volume-lost"} > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} persistent volumes are missing or unusable'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: volume-stranded
        expr: proffer_master_agent_problems{finding="volume-stranded"} > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} persistent volumes do not fit on their agents'
          description: '`proffer status` shows which ones, and what to do.'

      - alert: network-failed
        expr: proffer_master_agents_network_failed > 0
        labels:
          severity: critical
        annotations:
          summary: The default network of {{ $value }} agents has stopped working
          description: '`proffer status` shows which ones, and how to repair them.'

      - alert: drain-slow
        expr: proffer_master_agents_draining_late > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} agents still have tasks after the grace period of their drain'

      - alert: framework-away
        expr: proffer_master_tasks_unattended > 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: The schedulers of {{ $value }} tasks are not connected
          description: The tasks are killed when the failover timeout of their framework expires.

      - alert: backup-old
        expr: proffer_master_backup_age_seconds >= 86400
        labels:
          severity: warning
        annotations:
          summary: A master has no backup of the last day
          description: 'It cannot write to its `backup_dir`. Its log has the cause.'

      - alert: restored
        expr: proffer_master_workload_findings{finding="restored"} > 0
        labels:
          severity: critical
        annotations:
          summary: Workloads are held after a restore
          description: '`proffer status` lists them with their commands.'

      - alert: job-local-state
        expr: proffer_master_workload_findings{finding="job-local-state"} > 0
        labels:
          severity: info
        annotations:
          summary: Streaming jobs may have their state on only one host
          description: 'Give them a shared directory or a bucket as their store.'

      - alert: team-at-share
        expr: proffer_master_team_shares_reached > 0
        labels:
          severity: warning
        annotations:
          summary: 'Team {{ $labels.team }} has reached its share of a limit'
          description: '`proffer status` names the limit.'

      - alert: role-starved
        expr: |
          (
            proffer_master_role_quota_used_cpus < proffer_master_role_guaranteed_cpus
            or proffer_master_role_quota_used_memory_bytes < proffer_master_role_guaranteed_memory_bytes
            or proffer_master_role_quota_used_disk_bytes < proffer_master_role_guaranteed_disk_bytes
            or proffer_master_role_quota_used_gpus < proffer_master_role_guaranteed_gpus
          )
          and on (instance, role) proffer_master_role_waiting_frameworks > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Role {{ $labels.role }} is waiting for resources that its quota guarantees
          description: '`proffer why` shows the reason.'

      - alert: role-waits
        expr: proffer_master_role_waiting_frameworks > 0
        for: 10m
        labels:
          severity: info
        annotations:
          summary: '{{ $value }} frameworks of role {{ $labels.role }} are waiting for offers'

      - alert: cluster-idle
        expr: proffer_master_allocation_stalls{finding="cluster-idle"} > 0
        labels:
          severity: critical
        annotations:
          summary: 'The cluster is idle, although the waiting tasks of {{ $value }} framework roles fit'
          description: '`proffer status` shows which ones, and `proffer why` what they wait for.'

      - alert: role-below-share
        expr: proffer_master_allocation_stalls{finding="role-below-share"} > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} framework roles are below their fair share, and their tasks do not start'
          description: '`proffer status` shows which ones, and `proffer why` what they wait for.'

      - alert: offers-held
        expr: proffer_master_frameworks_held_back > 0
        for: 15s
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} frameworks hold offers that other frameworks are waiting for, or have a backlog'

      - alert: space-low
        expr: proffer_master_state_bytes > 0.8 * proffer_master_state_max_bytes
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: Framework state uses more than 80 % of its limit in the masters
          description: Raise `state-bytes-max` on all masters, or delete framework state that is no longer needed.

      - alert: space-low
        expr: proffer_master_disk_low > 0
        for: 30s
        labels:
          severity: warning
          resource: disk
        annotations:
          summary: The disk of master {{ $labels.instance }} is low on space or inodes
          description: Delete files there. On a full disk, the master stops once its log has used its reserve.

      # The second part keeps a flapping service firing: it was short for more than 30 of the last 60 steps.
      - alert: service-short
        expr: |
          proffer_services_instances_ready < proffer_services_instances_wanted
          or (
            proffer_services_instances_ready
            and count_over_time((proffer_services_instances_ready < proffer_services_instances_wanted)[5m:5s]) > 30
            and resets(proffer_services_instances_ready[5m]) >= 3
          )
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: Service {{ $labels.service }} has too few ready instances, or is flapping
          description: '`proffer service show {{ $labels.service }}` shows why the other instances are not ready.'

      - alert: service-failing
        expr: |
          proffer_services_instances_crash_looping > 0
          or proffer_services_update_paused > 0
          or proffer_services_update_reverted > 0
        labels:
          severity: critical
        annotations:
          summary: Service {{ $labels.service }} fails repeatedly, or its rollout failed
          description: '`proffer service show {{ $labels.service }}` shows the reason.'

      - alert: service-held
        expr: proffer_services_instances_held > 0
        labels:
          severity: critical
        annotations:
          summary: 'Service {{ $labels.service }} holds {{ $value }} instances, because starting them would lose data'
          description: '`proffer service show {{ $labels.service }}` shows what to do.'

      - alert: service-outdated
        expr: proffer_services_instances_outdated > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} instances of service {{ $labels.service }} have outdated addresses'
          description: '`proffer service show {{ $labels.service }}` shows what to do.'

      - alert: service-labels
        expr: proffer_services_labels_ignored > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A label of service {{ $labels.service }} is ignored'
          description: '`proffer service show {{ $labels.service }}` shows why.'

      - alert: service-warning
        expr: proffer_services_instances_warning > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} instances of service {{ $labels.service }} report a problem'
          description: '`proffer status` shows the warning.'

      - alert: service-restarts
        # Three restarts in ten minutes. The loss of one agent does not reach half of the instances of a large service.
        expr: increase(proffer_services_restarts_total[10m]) >= clamp_min(proffer_services_instances_wanted / 2, 3)
        labels:
          severity: warning
        annotations:
          summary: Instances of service {{ $labels.service }} restart frequently
          description: '`proffer service show {{ $labels.service }}` shows the reason.'

      # Prometheus stores the label `job` of a streaming job as `exported_job`.
      - alert: job-failed
        expr: proffer_stream_job_failed > 0
        labels:
          severity: critical
        annotations:
          summary: Job {{ $labels.exported_job }} has failed, and will not be restarted
          description: '`proffer stream show {{ $labels.exported_job }}` shows the reason.'

      # The lag of a job is that of its slowest step: a paused source falls behind while the job catches up.
      # A rebuild commits nothing, and its lag stays in the trend for five minutes.
      - alert: job-behind
        expr: |
          (
            max without (vertex) (proffer_stream_lag_seconds) > 60
            and deriv((max without (vertex) (proffer_stream_lag_seconds))[5m:30s]) > 0
            unless max_over_time(proffer_stream_job_rebuilding[5m]) > 0
          )
          or (proffer_stream_committed_age_seconds > 120 unless proffer_stream_job_rebuilding > 0)
          or (avg_over_time(proffer_stream_job_up[5m]) < 0.5 and resets(proffer_stream_job_up[5m]) >= 3)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Job {{ $labels.exported_job }} has growing lag, completes no snapshots, or is flapping
          description: '`proffer stream show {{ $labels.exported_job }}` shows its steps.'

      - alert: job-restarts
        expr: increase(proffer_stream_job_restarts_total[10m]) >= 3 or proffer_stream_troubles > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: Job {{ $labels.exported_job }} restarts frequently, or reports a problem
          description: '`proffer stream show {{ $labels.exported_job }}` shows the reason.'

      - alert: job-memory
        expr: proffer_stream_job_memory_ratio >= 0.75
        labels:
          severity: warning
        annotations:
          summary: Job {{ $labels.exported_job }} is close to its memory limit
          description: '`proffer stream show {{ $labels.exported_job }}` names the step that grows.'

      - alert: job-late-rows
        expr: proffer_stream_job_mostly_late > 0
        labels:
          severity: warning
        annotations:
          summary: Job {{ $labels.exported_job }} drops most rows as late
          description: '`proffer stream show {{ $labels.exported_job }}` names the step.'

      - alert: job-no-output
        expr: proffer_stream_job_no_output > 0
        labels:
          severity: warning
        annotations:
          summary: Job {{ $labels.exported_job }} has a step that never emits
          description: '`proffer stream show {{ $labels.exported_job }}` names the step.'

      - alert: batch-stopped
        expr: proffer_jobs_schedule_stopped > 0
        labels:
          severity: warning
        annotations:
          summary: The schedule of batch job {{ $labels.name }} is stopped
          description: '`proffer status` names the permission that its owner has lost.'

      - alert: batch-failed
        expr: proffer_jobs_failed > 0
        labels:
          severity: warning
        annotations:
          summary: Batch job {{ $labels.name }} has failed
          description: '`proffer status` names the run and the cause.'

      - alert: batch-waiting
        expr: proffer_jobs_waiting > 0
        for: 10m
        labels:
          severity: info
        annotations:
          summary: Batch job {{ $labels.name }} has no running task
          description: '`proffer why {{ $labels.name }}` shows the reason.'

# Conditions that need an operator. docs/monitoring.md explains them, and alerts_test.yml tests them.
#
# The labels after `by` tell clusters apart; those that your targets lack do no harm. The job may have any name.
groups:
  - name: everstep
    rules:
      # The first part remembers clusters whose targets have vanished, for a day. The second needs no metric of Everstep.
      - alert: EverstepClusterDown
        expr: |
          (
              group by (job, cluster, namespace, app_kubernetes_io_instance) (last_over_time(everstep_peers_down[1d]))
            or
              group by (job, cluster, namespace, app_kubernetes_io_instance) (up{job="everstep"} or up{app_kubernetes_io_name="everstep"})
          )
          unless group by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_peers_down)
        for: 2m
        labels: { severity: page }
        annotations: { summary: "No node of the cluster has metrics: all are down, wait with empty volumes, or cannot be scraped." }
      - alert: EverstepNotMonitored
        expr: absent(everstep_peers_down)
        for: 15m
        labels: { severity: ticket }
        annotations: { summary: "Prometheus has no metrics of any node, so the other alerts cannot fire." }
      - alert: EverstepNodeNotScraped
        expr: |
          up == 0
          and (up{job="everstep"} or up{app_kubernetes_io_name="everstep"} or last_over_time(everstep_peers_down[1d]))
          and on (job, cluster, namespace, app_kubernetes_io_instance) everstep_peers_down
        for: 15m
        labels: { severity: ticket }
        annotations: { summary: "{{ $labels.instance }} has no metrics: it is down, is no member, or cannot be scraped." }
      - alert: EverstepShardWithoutLeader
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_shards_without_leader) > 0
        for: 30s
        labels: { severity: page }
        annotations: { summary: "Calls for the workflows of a shard wait: bring back a majority of its nodes." }
      - alert: EverstepNodeRestarts
        expr: changes(up[30m]) >= 8 and last_over_time(everstep_peers_down[30m])
        labels: { severity: page }
        annotations: { summary: "{{ $labels.instance }} keeps ending and starting: its log has the reason." }
      - alert: EverstepNodeDown
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_peers_down) > 0
        for: 2m
        labels: { severity: page }
        annotations: { summary: "Losing another node may cost the quorum." }
      - alert: EverstepBelowSurvivalGoal
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_survival_goal > everstep_survives)
        for: 10m
        labels: { severity: page }
        annotations: { summary: "The cluster does not survive the loss that is its goal: see everstep cluster status." }
      - alert: EverstepStandbyLate
        expr: min by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_standby_lag_seconds) > 120
        for: 2m
        labels: { severity: page }
        annotations: { summary: "A promotion would lose more than two minutes: see everstep standby status." }
      - alert: EverstepSealed
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_sealed) > 0
        for: 5m
        labels: { severity: page }
        annotations: { summary: "The cluster refuses writes: promote its standby and stop it, or unseal it." }
      - alert: EverstepDiskFull
        expr: everstep_raft_disk_full == 1
        labels: { severity: page }
        annotations: { summary: "{{ $labels.instance }} refuses writes: free disk space." }
      - alert: EverstepDiskStalled
        expr: everstep_disk_stalled == 1
        for: 1m
        labels: { severity: page }
        annotations: { summary: "The disk of {{ $labels.instance }} hangs, and the node counts as down." }
      - alert: EverstepLinkBroken
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_peers_relayed) > 0
        for: 5m
        labels: { severity: page }
        annotations: { summary: "Two nodes reach each other only through a third one." }
      - alert: EverstepFencingFails
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_fencing_fails) > 0
        for: 5m
        labels: { severity: page }
        annotations: { summary: "The cluster would not notice the promotion of a standby." }
      - alert: EverstepEntriesInDoubt
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_entries_in_doubt) > 0
        labels: { severity: page }
        annotations: { summary: "Acknowledged writes are missing if a disk was set back: see everstep cluster status." }
      - alert: EverstepReplicaStopped
        expr: everstep_raft_stopped_groups > 0
        labels: { severity: page }
        annotations: { summary: "A replica on {{ $labels.instance }} has stopped: read the node's log." }
      - alert: EverstepShardAtFailedEntry
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_raft_groups_at_failed_entry) > 0
        for: 30s
        labels: { severity: page }
        annotations: { summary: "A shard waits at a log entry that cannot be applied: see everstep cluster status." }
      - alert: EverstepQuarantine
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_quarantined) > 0
        labels: { severity: page }
        annotations: { summary: "Workflows stand still because the server failed on them: see everstep quarantine list." }
      # The other causes pass by themselves.
      - alert: EverstepWorkflowTasksFail
        expr: sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(failed_workflow_tasks{failure=~"NonDeterministicError|WorkflowWorkerUnhandledFailure|Bad.*"}[15m])) > 0
        labels: { severity: ticket }
        annotations: { summary: "Workflows stand still because their code fails: run `everstep attention`." }
      - alert: EverstepHookFails
        expr: |
          sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(everstep_hook_notices_total{outcome=~"failed|expired"}[15m])) > 0
          unless sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(everstep_hook_notices_total{outcome="delivered"}[15m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations: { summary: "A hook's notices are not delivered: run `everstep hook list`." }
      - alert: EverstepWorkflowTaskTooLarge
        expr: sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(everstep_workflow_tasks_too_large_total[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "A workflow, which the log names, stands still because its task has too many commands: raise limits.entry_steps on all nodes."
      # A node reports 0 until it has made a copy, so the last hour bridges restarts. A standby makes no copies.
      - alert: EverstepBackupLate
        expr: |
          time() - max by (job, cluster, namespace, app_kubernetes_io_instance) (max_over_time(everstep_backup_time[1h])) > 3600
          unless max by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_standby) > 0
        for: 5m
        labels: { severity: page }
        annotations: { summary: "Changes of the last hour are not in the backup, or it has never worked." }
      - alert: EverstepBackupFails
        expr: sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(everstep_backup_failures[10m])) > 0
        for: 20m
        labels: { severity: ticket }
        annotations: { summary: "Updates of the backup keep failing: the log of the system shard's leader has the reason." }
      # The second part is for a new target that has counted a gap before its first scrape.
      - alert: EverstepBackupGap
        expr: |
          sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(everstep_backup_gaps_total[1h])) > 0
          or sum by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_backup_gaps_total unless last_over_time(everstep_backup_gaps_total[1h] offset 1h)) > 0
        labels: { severity: ticket }
        annotations: { summary: "The backup has a gap or has lost objects: everstep backup verify shows what can be restored." }
      - alert: EverstepArchiveFails
        expr: sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(everstep_archive_failures_total[10m])) > 0
        for: 20m
        labels: { severity: ticket }
        annotations: { summary: "Closed workflows cannot be archived, and stay in the cluster: everstep cluster status has the reason." }
      - alert: EverstepArchiveLate
        expr: time() - min by (job, cluster, namespace, app_kubernetes_io_instance) (everstep_archive_due_time > 0) > 6 * 3600
        for: 15m
        labels: { severity: page }
        annotations: { summary: "Closed workflows have been due for the archive for six hours, and fill the disks." }
      - alert: EverstepArchiveDamaged
        expr: sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(everstep_archive_damaged_reads_total[1h])) > 0
        labels: { severity: ticket }
        annotations: { summary: "An object of the archive is missing or changed: everstep archive verify names it." }
      - alert: EverstepBug
        expr: |
          sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(everstep_refused_entries_total[15m])) > 0
          or sum by (job, cluster, namespace, app_kubernetes_io_instance) (increase(everstep_panics_total[15m])) > 0
        labels: { severity: ticket }
        annotations: { summary: "The server failed on a log entry or a call: report the errors in its log." }
      - alert: EverstepFollowerBehind
        expr: everstep_raft_follower_lag_entries > 100000
        for: 5m
        labels: { severity: ticket }
        annotations: { summary: "If other nodes fail, shards wait for a follower that is far behind." }
      - alert: EverstepFilesRunOut
        expr: process_open_fds > 0.8 * process_max_fds and on (job, instance) everstep_build_info
        for: 5m
        labels: { severity: ticket }
        annotations: { summary: "Raise LimitNOFILE of {{ $labels.instance }}." }
      - alert: EverstepCertificateExpires
        expr: everstep_tls_certificate_expiry - time() < 14 * 86400
        labels: { severity: ticket }
        annotations: { summary: "Renew the certificate of [{{ $labels.section }}] on {{ $labels.instance }}." }
      - alert: EverstepAuthorityExpires
        expr: min by (job, cluster, namespace, app_kubernetes_io_instance, section) (everstep_tls_authority_expiry) - time() < 90 * 86400
        labels: { severity: ticket }
        annotations: { summary: "Replace the certificate authority of [{{ $labels.section }}]." }
      # Prometheus renames the metric's label to exported_namespace if the target has a namespace too.
      - alert: EverstepTasksWait
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance, exported_namespace, taskqueue) (approximate_backlog_age_seconds) > 300
        for: 5m
        labels: { severity: ticket }
        annotations: { summary: "Tasks of {{ $labels.taskqueue }} wait for workers." }

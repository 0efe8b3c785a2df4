# promtool test rules alerts_test.yml
# Each check lists all alerts that fire at its time. The job is named as when pods are scraped by their annotations, and namespaces
# tell the clusters apart.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster is silent, also with counters that rose long ago and other programs in trouble
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'up{job="pods",namespace="prod",instance="a"}', values: "1x300" }
      - { series: 'everstep_build_info{job="pods",namespace="prod",instance="a"}', values: "1x300" }
      - { series: 'everstep_shards_without_leader{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_raft_disk_full{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_raft_stopped_groups{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_raft_groups_at_failed_entry{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_quarantined{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_raft_follower_lag_entries{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_backup_failures{job="pods",namespace="prod",instance="a"}', values: "3x300" }
      - { series: 'everstep_backup_gaps_total{job="pods",namespace="prod",instance="a"}', values: "3x300" }
      - { series: 'everstep_refused_entries_total{job="pods",namespace="prod",instance="a"}', values: "3x300" }
      - { series: 'everstep_panics_total{job="pods",namespace="prod",instance="a"}', values: "3x300" }
      - { series: 'everstep_workflow_tasks_too_large_total{job="pods",namespace="prod",instance="a"}', values: "3x300" }
      - { series: 'everstep_backup_time{job="pods",namespace="prod",instance="a"}', values: "0+60x300" }
      - { series: 'everstep_backup_time{job="pods",namespace="prod",instance="b"}', values: "0x300" }
      - { series: 'everstep_tls_certificate_expiry{job="pods",namespace="prod",instance="a"}', values: "1296000x300" }
      - { series: 'everstep_tls_authority_expiry{job="pods",namespace="prod",instance="a"}', values: "7862400x300" }
      - { series: 'process_open_fds{job="pods",namespace="prod",instance="a"}', values: "700x300" }
      - { series: 'process_max_fds{job="pods",namespace="prod",instance="a"}', values: "1000x300" }
      - { series: 'approximate_backlog_age_seconds{job="pods",namespace="prod",instance="a"}', values: "200x300" }
      - { series: 'process_open_fds{job="pods",namespace="prod",instance="other"}', values: "999x300" }
      - { series: 'process_max_fds{job="pods",namespace="prod",instance="other"}', values: "1000x300" }
      - { series: 'up{job="pods",namespace="prod",instance="other"}', values: "0x300" }
      - { series: 'up{job="everstep-workers",namespace="prod",instance="a"}', values: "1x300" }
    promql_expr_test:
      - { expr: &firing 'count by (alertname, namespace) (ALERTS{alertstate="firing"})', eval_time: 4h, exp_samples: [] }

  - name: all nodes of one cluster are down
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="staging",instance="a"}', values: "0x300" }
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x10 stale" }
      - { series: 'up{job="pods",namespace="prod",instance="a"}', values: "1x10 0x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 12m, exp_samples: [] }
      - { expr: *firing, eval_time: 14m, exp_samples: [{ labels: '{alertname="EverstepClusterDown",namespace="prod"}', value: 1 }] }
      - { expr: *firing, eval_time: 4h, exp_samples: [{ labels: '{alertname="EverstepClusterDown",namespace="prod"}', value: 1 }] }

  - name: the pods of one cluster have vanished, with their targets
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="staging",instance="a"}', values: "0x300" }
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x10 stale" }
      - { series: 'up{job="pods",namespace="prod",instance="a"}', values: "1x10 stale" }
    promql_expr_test:
      - { expr: *firing, eval_time: 4h, exp_samples: [{ labels: '{alertname="EverstepClusterDown",namespace="prod"}', value: 1 }] }

  - name: clusters that have never had metrics
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="staging",instance="a"}', values: "0x300" }
      - { series: 'up{job="pods",namespace="prod",instance="a",app_kubernetes_io_name="everstep"}', values: "0x300" }
      - { series: 'up{job="everstep",instance="a"}', values: "0x300" }
    promql_expr_test:
      - expr: *firing
        eval_time: 4h
        exp_samples:
          - { labels: '{alertname="EverstepClusterDown",namespace="prod"}', value: 1 }
          - { labels: '{alertname="EverstepClusterDown"}', value: 1 }

  - name: nothing is scraped
    interval: 1m
    input_series:
      - { series: 'up{job="pods",namespace="prod",instance="other"}', values: "1x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 10m, exp_samples: [] }
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="EverstepNotMonitored"}', value: 1 }] }

  - name: a single node restarts
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x10 stale 0x300" }
      - { series: 'up{job="pods",namespace="prod",instance="a"}', values: "1x10 0 1x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 11m, exp_samples: [] }
      - { expr: *firing, eval_time: 13m, exp_samples: [] }

  - name: one node answers the others, but not Prometheus
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="b"}', values: "0x10 stale" }
      - { series: 'up{job="pods",namespace="prod",instance="b"}', values: "1x10 0x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 20m, exp_samples: [] }
      - { expr: *firing, eval_time: 30m, exp_samples: [{ labels: '{alertname="EverstepNodeNotScraped",namespace="prod"}', value: 1 }] }

  - name: a new pod never becomes a member
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'up{job="pods",namespace="prod",instance="b",app_kubernetes_io_name="everstep"}', values: "0x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 20m, exp_samples: [{ labels: '{alertname="EverstepNodeNotScraped",namespace="prod"}', value: 1 }] }

  - name: a node is down
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x5 1x10 0x10" }
      - { series: 'everstep_peers_down{job="pods",namespace="staging",instance="a"}', values: "0x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 7m, exp_samples: [] }
      - { expr: *firing, eval_time: 9m, exp_samples: [{ labels: '{alertname="EverstepNodeDown",namespace="prod"}', value: 1 }] }
      - { expr: *firing, eval_time: 20m, exp_samples: [] }

  - name: a cluster misses its survival goal
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_survival_goal{job="pods",namespace="prod",instance="a",loss="zone"}', values: "1x300" }
      - { series: 'everstep_survives{job="pods",namespace="prod",instance="a",loss="zone"}', values: "1x9 0x20" }
      - { series: 'everstep_survival_goal{job="pods",namespace="prod",instance="a",loss="region"}', values: "0x300" }
      - { series: 'everstep_survives{job="pods",namespace="prod",instance="a",loss="region"}', values: "0x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 18m, exp_samples: [] }
      - { expr: *firing, eval_time: 22m, exp_samples: [{ labels: '{alertname="EverstepBelowSurvivalGoal",namespace="prod"}', value: 1 }] }

  - name: a standby needs no backup, and falls behind
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_standby{job="pods",namespace="prod",instance="a"}', values: "1x300" }
      - { series: 'everstep_backup_time{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_standby_lag_seconds{job="pods",namespace="prod",instance="a"}', values: "2x100 60+60x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 100m, exp_samples: [] }
      - { expr: *firing, eval_time: 108m, exp_samples: [{ labels: '{alertname="EverstepStandbyLate",namespace="prod"}', value: 1 }] }

  - name: a cluster stays sealed
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_sealed{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 12m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepSealed",namespace="prod"}', value: 1 }] }

  - name: the backup has never worked, while that of another cluster does
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_backup_time{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_backup_time{job="pods",namespace="staging",instance="a"}', values: "0+60x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 2h, exp_samples: [{ labels: '{alertname="EverstepBackupLate",namespace="prod"}', value: 1 }] }

  - name: the backup stops, and a restart of all nodes does not end the alert
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_backup_time{job="pods",namespace="prod",instance="a"}', values: "0+60x120 7200x79 stale 0x100" }
    promql_expr_test:
      - { expr: *firing, eval_time: 179m, exp_samples: [] }
      - { expr: *firing, eval_time: 190m, exp_samples: [{ labels: '{alertname="EverstepBackupLate",namespace="prod"}', value: 1 }] }
      - { expr: *firing, eval_time: 201m, exp_samples: [{ labels: '{alertname="EverstepBackupLate",namespace="prod"}', value: 1 }] }
      - { expr: *firing, eval_time: 202m, exp_samples: [{ labels: '{alertname="EverstepBackupLate",namespace="prod"}', value: 1 }] }
      - { expr: *firing, eval_time: 290m, exp_samples: [{ labels: '{alertname="EverstepBackupLate",namespace="prod"}', value: 1 }] }

  - name: a restart of all nodes does not make a working backup late
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_backup_time{job="pods",namespace="prod",instance="a"}', values: "0+60x120 0x19 8460+60x100" }
    promql_expr_test:
      - { expr: *firing, eval_time: 139m, exp_samples: [] }

  - name: a cluster without a continuous backup
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_backup_failures{job="pods",namespace="prod",instance="a"}', values: "0x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 4h, exp_samples: [] }

  - name: updates of the backup fail once, and later for long
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_backup_failures{job="pods",namespace="prod",instance="a"}', values: "0x9 1x49 1+1x100" }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - { expr: *firing, eval_time: 35m, exp_samples: [] }
      - { expr: *firing, eval_time: 90m, exp_samples: [{ labels: '{alertname="EverstepBackupFails",namespace="prod"}', value: 1 }] }

  - name: the archive's bucket is down for seven hours, and later loses an object
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x600" }
      - { series: 'everstep_archive_failures_total{job="pods",namespace="prod",instance="a"}', values: "0x9 1+1x420 421x170" }
      - { series: 'everstep_archive_due_time{job="pods",namespace="prod",instance="a",shard="1"}', values: "0x9 600x420 0x170" }
      - { series: 'everstep_archive_due_time{job="pods",namespace="prod",instance="a",shard="2"}', values: "0x600" }
      - { series: 'everstep_archive_damaged_reads_total{job="pods",namespace="prod",instance="a"}', values: "0x499 1x100" }
    promql_expr_test:
      - { expr: *firing, eval_time: 25m, exp_samples: [] }
      - { expr: *firing, eval_time: 35m, exp_samples: [{ labels: '{alertname="EverstepArchiveFails",namespace="prod"}', value: 1 }] }
      - expr: *firing
        eval_time: 400m
        exp_samples:
          - { labels: '{alertname="EverstepArchiveFails",namespace="prod"}', value: 1 }
          - { labels: '{alertname="EverstepArchiveLate",namespace="prod"}', value: 1 }
      - { expr: *firing, eval_time: 450m, exp_samples: [] }
      - { expr: *firing, eval_time: 505m, exp_samples: [{ labels: '{alertname="EverstepArchiveDamaged",namespace="prod"}', value: 1 }] }

  - name: the backup gets a gap
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_backup_gaps_total{job="pods",namespace="prod",instance="a"}', values: "0x9 1x200" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 11m, exp_samples: [{ labels: '{alertname="EverstepBackupGap",namespace="prod"}', value: 1 }] }
      - { expr: *firing, eval_time: 60m, exp_samples: [{ labels: '{alertname="EverstepBackupGap",namespace="prod"}', value: 1 }] }
      - { expr: *firing, eval_time: 80m, exp_samples: [] }

  - name: a new pod has counted a gap before its first scrape
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_backup_gaps_total{job="pods",namespace="prod",instance="b"}', values: "_x10 2x200" }
    promql_expr_test:
      - { expr: *firing, eval_time: 12m, exp_samples: [{ labels: '{alertname="EverstepBackupGap",namespace="prod"}', value: 1 }] }
      - { expr: *firing, eval_time: 80m, exp_samples: [] }

  - name: a single node keeps crashing, but is never down for two minutes
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0 stale 0 stale 0 stale 0 stale 0x100" }
      - { series: 'up{job="pods",namespace="prod",instance="a"}', values: "1 0 1 0 1 0 1 0 1x100" }
    promql_expr_test:
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - { expr: *firing, eval_time: 9m, exp_samples: [{ labels: '{alertname="EverstepNodeRestarts",namespace="prod"}', value: 1 }] }
      - { expr: *firing, eval_time: 40m, exp_samples: [] }

  - name: a shard has no leader
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_shards_without_leader{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepShardWithoutLeader",namespace="prod"}', value: 1 }] }

  - name: a disk is full
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_raft_disk_full{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepDiskFull",namespace="prod"}', value: 1 }] }

  - name: a disk is stalled
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_disk_stalled{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepDiskStalled",namespace="prod"}', value: 1 }] }

  - name: a link is broken
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_peers_relayed{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepLinkBroken",namespace="prod"}', value: 1 }] }

  - name: the check for a promoted standby fails
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_fencing_fails{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepFencingFails",namespace="prod"}', value: 1 }] }

  - name: replaced entries may have been acknowledged
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_entries_in_doubt{job="pods",namespace="prod",instance="a"}', values: "0x9 3x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 11m, exp_samples: [{ labels: '{alertname="EverstepEntriesInDoubt",namespace="prod"}', value: 1 }] }

  - name: a replica has stopped
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_raft_stopped_groups{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepReplicaStopped",namespace="prod"}', value: 1 }] }

  - name: a shard waits at an entry
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_raft_groups_at_failed_entry{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepShardAtFailedEntry",namespace="prod"}', value: 1 }] }

  - name: a workflow is quarantined
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_quarantined{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepQuarantine",namespace="prod"}', value: 1 }] }

  - name: workflow tasks fail
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'failed_workflow_tasks{failure="NonDeterministicError",job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepWorkflowTasksFail",namespace="prod"}', value: 1 }] }

  - name: a hook fails
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_hook_notices_total{outcome="failed",job="pods",namespace="prod",instance="a"}', values: "0x9 1+1x30" }
    promql_expr_test:
      - { expr: *firing, eval_time: 20m, exp_samples: [] }
      - { expr: *firing, eval_time: 30m, exp_samples: [{ labels: '{alertname="EverstepHookFails",namespace="prod"}', value: 1 }] }

  - name: a workflow task is too large
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_workflow_tasks_too_large_total{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepWorkflowTaskTooLarge",namespace="prod"}', value: 1 }] }

  - name: an entry is refused
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_refused_entries_total{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepBug",namespace="prod"}', value: 1 }] }

  - name: a handler panics
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_panics_total{job="pods",namespace="prod",instance="a"}', values: "0x9 1x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepBug",namespace="prod"}', value: 1 }] }

  - name: a follower is far behind
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_raft_follower_lag_entries{job="pods",namespace="prod",instance="a"}', values: "0x9 200000x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepFollowerBehind",namespace="prod"}', value: 1 }] }

  - name: tasks wait
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'approximate_backlog_age_seconds{job="pods",namespace="prod",instance="a"}', values: "0x9 400x20" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepTasksWait",namespace="prod"}', value: 1 }] }

  - name: files run out
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_build_info{job="pods",namespace="prod",instance="a",version="1"}', values: "1x30" }
      - { series: 'process_open_fds{job="pods",namespace="prod",instance="a"}', values: "10x9 900x20" }
      - { series: 'process_max_fds{job="pods",namespace="prod",instance="a"}', values: "1000x30" }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - { expr: *firing, eval_time: 17m, exp_samples: [{ labels: '{alertname="EverstepFilesRunOut",namespace="prod"}', value: 1 }] }

  - name: a certificate expires in 14 days and an hour
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_tls_certificate_expiry{job="pods",namespace="prod",instance="a",section="tls"}', values: "1213200x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 59m, exp_samples: [] }
      - { expr: *firing, eval_time: 61m, exp_samples: [{ labels: '{alertname="EverstepCertificateExpires",namespace="prod"}', value: 1 }] }

  - name: an authority expires in 90 days and an hour, and only one node has the next one
    interval: 1m
    input_series:
      - { series: 'everstep_peers_down{job="pods",namespace="prod",instance="a"}', values: "0x300" }
      - { series: 'everstep_tls_authority_expiry{job="pods",namespace="prod",instance="a",section="tls"}', values: "7779600x300" }
      - { series: 'everstep_tls_authority_expiry{job="pods",namespace="prod",instance="b",section="tls"}', values: "315360000x300" }
    promql_expr_test:
      - { expr: *firing, eval_time: 59m, exp_samples: [] }
      - { expr: *firing, eval_time: 61m, exp_samples: [{ labels: '{alertname="EverstepAuthorityExpires",namespace="prod"}', value: 1 }] }

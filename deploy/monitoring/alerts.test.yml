# Tests of alerts.yml: `promtool test rules deploy/monitoring/alerts.test.yml`.
#
# Each test lists all alerts that fire, so any other alert fails it. A series has one value a minute.
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: a healthy cluster near every threshold raises no alert
    interval: 1m
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1x60}
      - {series: 'up{job="postgres", instance="b"}', values: 0x60}
      - {series: 'quorate_primary_known{job="quorate", instance="a"}', values: 1x60}
      - {series: 'quorate_failures_tolerated{job="quorate", instance="a"}', values: 1x60}
      - {series: 'quorate_voters{job="quorate", instance="a"}', values: 3x60}
      - {series: 'quorate_settled{job="quorate", instance="a"}', values: 1x60}
      - {series: 'quorate_ready{job="quorate", instance="a"}', values: 1x60}
      - {series: 'quorate_elections_total{job="quorate", instance="a"}', values: 0+0.35x60}
      - {series: 'quorate_state_differs{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_peer_lag_entries{job="quorate", instance="a", peer="S2"}', values: 10000x60}
      - {series: 'quorate_peer_up{job="quorate", instance="a", peer="S2"}', values: 1x60}
      - {series: 'quorate_absent_servers{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_log_sync_duration_seconds_bucket{job="quorate", instance="a", le="0.1"}', values: 0+995x60}
      - {series: 'quorate_log_sync_duration_seconds_bucket{job="quorate", instance="a", le="1"}', values: 0+1000x60}
      - {series: 'quorate_log_sync_duration_seconds_bucket{job="quorate", instance="a", le="+Inf"}', values: 0+1000x60}
      - {series: 'quorate_refusals_total{job="quorate", instance="a", reason="overloaded"}', values: 7x60}
      - {series: 'quorate_refusals_total{job="quorate", instance="a", reason="service"}', values: 0+100x60}
      - {series: 'quorate_http_connections_refused_total{job="quorate", instance="a"}', values: 7x60}
      - {series: 'quorate_disk_low{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_memory_bytes{job="quorate", instance="a"}', values: 50x60}
      - {series: 'quorate_memory_limit_bytes{job="quorate", instance="a"}', values: 100x60}
      - {series: 'quorate_state_size_bytes{job="quorate", instance="a"}', values: 80x60}
      - {series: 'quorate_state_size_limit_bytes{job="quorate", instance="a"}', values: 100x60}
      - {series: 'quorate_data_memory_bytes{job="quorate", instance="a"}', values: 80x60}
      - {series: 'quorate_data_memory_limit_bytes{job="quorate", instance="a"}', values: 100x60}
      - {series: 'quorate_lfd_exits_total{job="quorate", instance="lfd", server="S1"}', values: 0x50 1x9}
      - {series: 'quorate_lfd_watched{job="quorate", instance="lfd"}', values: 1x60}
      - {series: 'quorate_rm_acting{job="quorate", instance="rm1"}', values: 1x60}
      - {series: 'quorate_rm_sees_view{job="quorate", instance="rm1"}', values: 1x60}
      - {series: 'quorate_rm_acting{job="quorate", instance="rm2"}', values: 0x60}
      - {series: 'quorate_rm_sees_view{job="quorate", instance="rm2"}', values: 1x60}
      - {series: 'quorate_rm_changes_total{job="quorate", instance="rm1", outcome="done"}', values: 0+1x60}
      - {series: 'quorate_rm_changes_total{job="quorate", instance="rm1", outcome="failed"}', values: 0x50 2x9}
      - {series: 'quorate_backup_failures_total{job="quorate", instance="a"}', values: 7x60}
      - {series: 'quorate_backup_age_seconds{job="quorate", instance="a"}', values: 7200x60}
      - {series: 'quorate_archive_age_seconds{job="quorate", instance="a"}', values: 150x60}
      - {series: 'quorate_restore_age_seconds{job="quorate", instance="a"}', values: 300x60}
      - {series: 'quorate_restore_conflict{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_restore_unconfirmed{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_backup_interval_seconds{job="quorate", instance="a"}', values: 3600x60}
      # A test starts at the time 0. These are 10 and 15 days later.
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: 864000x60}
      - {series: 'quorate_http_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: 1296000x60}
      - {series: 'quorate_unresolved_members{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_clock_ahead_seconds{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_log_lines_lost_total{job="quorate", instance="a"}', values: 7x60}
      - {series: 'quorate_queue_oldest_job_age_seconds{job="quorate", instance="a", queue="q"}', values: 600x60}
      - {series: 'quorate_queue_oldest_waiting_job_age_seconds{job="quorate", instance="a", queue="q"}', values: 600x60}
      - {series: 'quorate_queue_paused{job="quorate", instance="a", queue="q"}', values: 0x60}
      - {series: 'quorate_queue_oldest_job_age_seconds{job="quorate", instance="a", queue="paused"}', values: 9000x60}
      - {series: 'quorate_queue_oldest_waiting_job_age_seconds{job="quorate", instance="a", queue="paused"}', values: 9000x60}
      - {series: 'quorate_queue_paused{job="quorate", instance="a", queue="paused"}', values: 1x60}
      - {series: 'quorate_queue_failures_total{job="quorate", instance="a", queue="q"}', values: 0+5x60}
      - {series: 'quorate_queue_completions_total{job="quorate", instance="a", queue="q"}', values: 0+5x60}
      - {series: 'quorate_queue_dead_letters{job="quorate", instance="a", queue="q"}', values: 0x60}
      - {series: 'quorate_schedules_stopped{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_service_panics_total{job="quorate", instance="a", service="s", callback="apply"}', values: 3x60}
    promql_expr_test:
      - &never {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}

  - name: a single server without TLS, backups or a size limit raises no alert
    interval: 1m
    input_series:
      - {series: 'quorate_failures_tolerated{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_voters{job="quorate", instance="a"}', values: 1x60}
      - {series: 'quorate_state_size_bytes{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_state_size_limit_bytes{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_backup_age_seconds{job="quorate", instance="a"}', values: 1800000000x60}
      - {series: 'quorate_backup_interval_seconds{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: 0x60}
      - {series: 'quorate_http_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: 0x60}
    promql_expr_test: [*never]

  - name: a restart of the primary raises no alert
    interval: 20s
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: 1 1 0 0 1x180}
      - {series: 'quorate_ready{job="quorate", instance="a"}', values: 1 1 stale _ 0 0 1x180}
      - {series: 'quorate_primary_known{job="quorate", instance="b"}', values: 1 1 1 0 1x180}
      - {series: 'quorate_failures_tolerated{job="quorate", instance="b"}', values: 1 1 0 0 0 0 1x180}
      - {series: 'quorate_voters{job="quorate", instance="b"}', values: 3x180}
      - {series: 'quorate_settled{job="quorate", instance="b"}', values: 1 1 0x6 1x180}
      - {series: 'quorate_elections_total{job="quorate", instance="b"}', values: 1 1 2x180}
    promql_expr_test: [*never]

  - name: lost servers
    interval: 1m
    input_series:
      - {series: 'up{job="quorate-all-down", instance="a"}', values: 0x20}
      - {series: 'quorate_primary_known{job="quorate-two-down", instance="a"}', values: 0x20}
      - {series: 'quorate_ready{job="quorate-two-down", instance="a"}', values: 0x20}
      - {series: 'quorate_failures_tolerated{job="quorate-two-down", instance="a"}', values: -1x20}
      - {series: 'quorate_voters{job="quorate-two-down", instance="a"}', values: 3x20}
      - {series: 'quorate_primary_known{job="quorate-one-down", instance="a"}', values: 1x20}
      - {series: 'quorate_failures_tolerated{job="quorate-one-down", instance="a"}', values: 0x20}
      - {series: 'quorate_voters{job="quorate-one-down", instance="a"}', values: 3x20}
      - {series: 'quorate_settled{job="quorate-one-down", instance="a"}', values: 0x20}
      - {series: 'quorate_absent_servers{job="quorate-one-down", instance="a"}', values: 1x20}
      - {series: 'quorate_peer_lag_entries{job="quorate-one-down", instance="a", peer="S2"}', values: 20000x20}
      - {series: 'quorate_peer_up{job="quorate-one-down", instance="a", peer="S2"}', values: 0x20}
      - {series: 'quorate_failures_tolerated{job="quorate-two-left", instance="a"}', values: 0x20}
      - {series: 'quorate_voters{job="quorate-two-left", instance="a"}', values: 2x20}
      - {series: 'quorate_settled{job="quorate-two-left", instance="a"}', values: 0x20}
      - {series: 'quorate_absent_servers{job="quorate-replaced", instance="a"}', values: 1x20}
      - {series: 'quorate_settled{job="quorate-replaced", instance="a"}', values: 1x20}
      - {series: 'quorate_primary_known{job="quorate-shared", quorate="production"}', values: 0x20}
      - {series: 'quorate_primary_known{job="quorate-shared", quorate="staging"}', values: 1x20}
      # One server is cut off, and the others are fine.
      - {series: 'quorate_primary_known{job="quorate-cut", instance="a"}', values: 0x20}
      - {series: 'quorate_primary_known{job="quorate-cut", instance="b"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorateNoPrimary", job="quorate-all-down", severity="critical"}', value: 1}
          - {labels: '{alertname="QuorateTargetDown", job="quorate-all-down", severity="warning"}', value: 1}
          - {labels: '{alertname="QuorateNoPrimary", job="quorate-two-down", severity="critical"}', value: 1}
          - {labels: '{alertname="QuorateNoPrimary", job="quorate-shared", severity="critical"}', value: 1}
          - {labels: '{alertname="QuorateServerNotReady", job="quorate-two-down", severity="warning"}', value: 1}
          - {labels: '{alertname="QuorateNoFailureTolerated", job="quorate-one-down", severity="warning"}', value: 1}
          - {labels: '{alertname="QuorateUnsettled", job="quorate-one-down", severity="warning"}', value: 1}
          - {labels: '{alertname="QuorateNoFailureTolerated", job="quorate-two-left", severity="warning"}', value: 1}
          - {labels: '{alertname="QuorateUnsettled", job="quorate-two-left", severity="warning"}', value: 1}
          - {labels: '{alertname="QuorateServerAbsent", job="quorate-replaced", severity="warning"}', value: 1}

  - name: releases of the Helm chart
    interval: 1m
    input_series:
      - {series: 'up{job="quorate", quorate="pending"}', values: 1x5 stale}
      - {series: 'quorate_primary_known{job="quorate", quorate="pending"}', values: 1x5 stale}
      - {series: 'up{job="locks", quorate="renamed"}', values: 0x20}
      - {series: 'up{job="quorate", quorate="crashing"}', values: 1x20}
      - {series: 'quorate_primary_known{job="quorate", quorate="crashing"}', values: 1x20}
      - {series: 'process_start_time_seconds{job="quorate", quorate="crashing"}', values: 0+60x20}
      # An upgrade from 0.4.0 has added the label to this target.
      - {series: 'up{job="quorate"}', values: 1x5 stale}
    promql_expr_test:
      - expr: count by (alertname, quorate) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorateNoPrimary", quorate="pending"}', value: 1}
          - {labels: '{alertname="QuorateNoPrimary", quorate="renamed"}', value: 1}
          - {labels: '{alertname="QuorateTargetDown", quorate="renamed"}', value: 1}
          - {labels: '{alertname="QuorateServerRestarts", quorate="crashing"}', value: 1}

  - name: each value beyond its threshold
    interval: 1m
    input_series:
      - {series: 'quorate_elections_total{job="quorate", instance="a"}', values: 0+0.5x20}
      - {series: 'quorate_state_differs{job="quorate", instance="a"}', values: 1x20}
      - {series: 'quorate_peer_lag_entries{job="quorate", instance="a", peer="S2"}', values: 10001x20}
      - {series: 'quorate_peer_up{job="quorate", instance="a", peer="S2"}', values: 1x20}
      - {series: 'quorate_log_sync_duration_seconds_bucket{job="quorate", instance="a", le="0.1"}', values: 0+980x20}
      - {series: 'quorate_log_sync_duration_seconds_bucket{job="quorate", instance="a", le="1"}', values: 0+1000x20}
      - {series: 'quorate_log_sync_duration_seconds_bucket{job="quorate", instance="a", le="+Inf"}', values: 0+1000x20}
      - {series: 'quorate_refusals_total{job="quorate", instance="a", reason="overloaded"}', values: 0+1x20}
      - {series: 'quorate_http_connections_refused_total{job="quorate", instance="a"}', values: 0x15 1x4}
      - {series: 'quorate_disk_low{job="quorate", instance="a"}', values: 1x20}
      - {series: 'quorate_memory_bytes{job="quorate", instance="a"}', values: 51x20}
      - {series: 'quorate_memory_limit_bytes{job="quorate", instance="a"}', values: 100x20}
      - {series: 'quorate_state_size_bytes{job="quorate", instance="a"}', values: 81x20}
      - {series: 'quorate_state_size_limit_bytes{job="quorate", instance="a"}', values: 100x20}
      - {series: 'quorate_data_memory_bytes{job="quorate", instance="a"}', values: 81x20}
      - {series: 'quorate_data_memory_limit_bytes{job="quorate", instance="a"}', values: 100x20}
      - {series: 'quorate_lfd_exits_total{job="quorate", instance="lfd", server="S1"}', values: 0x15 4x4}
      - {series: 'quorate_lfd_watched{job="quorate", instance="lfd"}', values: 0x20}
      - {series: 'quorate_rm_acting{job="quorate", instance="rm1"}', values: 1x20}
      - {series: 'quorate_rm_sees_view{job="quorate", instance="rm1"}', values: 0x20}
      - {series: 'quorate_rm_acting{job="quorate", instance="rm2"}', values: 0x20}
      - {series: 'quorate_rm_sees_view{job="quorate", instance="rm2"}', values: 1x20}
      - {series: 'quorate_rm_changes_total{job="quorate", instance="rm1", outcome="failed"}', values: 0x15 6x4}
      - {series: 'quorate_backup_failures_total{job="quorate", instance="a"}', values: 0 1x19}
      - {series: 'quorate_backup_age_seconds{job="quorate", instance="a"}', values: 7201x20}
      - {series: 'quorate_archive_age_seconds{job="quorate", instance="a"}', values: 151x20}
      - {series: 'quorate_restore_age_seconds{job="quorate", instance="a"}', values: 301x20}
      - {series: 'quorate_restore_conflict{job="quorate", instance="a"}', values: 1x20}
      - {series: 'quorate_restore_unconfirmed{job="quorate", instance="a"}', values: 1x20}
      - {series: 'quorate_backup_interval_seconds{job="quorate", instance="a"}', values: 3600x20}
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: 604800x20}
      - {series: 'quorate_http_certificate_expiry_timestamp_seconds{job="quorate", instance="a"}', values: 1209600x20}
      - {series: 'quorate_unresolved_members{job="quorate", instance="a"}', values: 3x20}
      - {series: 'quorate_clock_ahead_seconds{job="quorate", instance="a"}', values: 90x20}
      - {series: 'quorate_log_lines_lost_total{job="quorate", instance="a"}', values: 0x15 1x4}
      - {series: 'quorate_queue_oldest_job_age_seconds{job="quorate", instance="a", queue="q"}', values: 601x20}
      - {series: 'quorate_queue_oldest_waiting_job_age_seconds{job="quorate", instance="a", queue="q"}', values: 601x20}
      - {series: 'quorate_queue_paused{job="quorate", instance="a", queue="q"}', values: 0x20}
      - {series: 'quorate_queue_failures_total{job="quorate", instance="a", queue="q"}', values: 0+6x20}
      - {series: 'quorate_queue_completions_total{job="quorate", instance="a", queue="q"}', values: 0+5x20}
      - {series: 'quorate_queue_dead_letters{job="quorate", instance="a", queue="q"}', values: 1x20}
      - {series: 'quorate_schedules_stopped{job="quorate", instance="a"}', values: 1x20}
      - {series: 'quorate_service_panics_total{job="quorate", instance="a", service="s", callback="apply"}', values: 0x15 1x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorateFrequentElections"}', value: 1}
          - {labels: '{alertname="QuorateStateDiffers"}', value: 1}
          - {labels: '{alertname="QuorateFollowerLags"}', value: 1}
          - {labels: '{alertname="QuorateSlowDisk"}', value: 1}
          - {labels: '{alertname="QuorateOverloaded"}', value: 1}
          - {labels: '{alertname="QuorateConnectionsRefused"}', value: 1}
          - {labels: '{alertname="QuorateDiskLow"}', value: 1}
          - {labels: '{alertname="QuorateMemoryHigh"}', value: 1}
          - {labels: '{alertname="QuorateStateAlmostFull"}', value: 1}
          - {labels: '{alertname="QuorateDataMemoryAlmostFull"}', value: 1}
          - {labels: '{alertname="QuorateJobsWait"}', value: 1}
          - {labels: '{alertname="QuorateKeyBlocked"}', value: 1}
          - {labels: '{alertname="QuorateJobsFail"}', value: 1}
          - {labels: '{alertname="QuorateDeadLetters"}', value: 1}
          - {labels: '{alertname="QuorateScheduleStopped"}', value: 1}
          - {labels: '{alertname="QuorateServicePanics"}', value: 1}
          - {labels: '{alertname="QuorateServerRestarts"}', value: 1}
          - {labels: '{alertname="QuorateDetectorUnwatched"}', value: 1}
          - {labels: '{alertname="QuorateNoManagerActs"}', value: 1}
          - {labels: '{alertname="QuorateRepairFails"}', value: 1}
          - {labels: '{alertname="QuorateBackupFailed"}', value: 1}
          - {labels: '{alertname="QuorateBackupTooOld"}', value: 1}
          - {labels: '{alertname="QuorateArchiveTooOld"}', value: 1}
          - {labels: '{alertname="QuorateRestoreTooOld"}', value: 1}
          - {labels: '{alertname="QuorateRestoreConflict"}', value: 1}
          - {labels: '{alertname="QuorateRestoreUnconfirmed"}', value: 1}
          - {labels: '{alertname="QuorateCertificateNotRenewed"}', value: 1}
          - {labels: '{alertname="QuorateHttpCertificateExpires"}', value: 1}
          - {labels: '{alertname="QuorateDnsFails"}', value: 1}
          - {labels: '{alertname="QuorateClockAhead"}', value: 1}
          - {labels: '{alertname="QuorateLogLinesLost"}', value: 1}
    alert_rule_test:
      - alertname: QuorateSlowDisk
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: quorate, instance: a, severity: warning}
            exp_annotations:
              summary: Log syncs at a take up to 550ms.
              description: >-
                Writes wait for the disks of a quorum. Move other load away from this disk, or give
                the server a faster one.

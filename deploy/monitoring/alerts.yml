# Alert rules for Prometheus. The chapter Monitoring of the Quorate book explains the set-up.
#
# The rules expect one job for each cluster, with all its servers, detectors and managers as targets.
# The job's name must begin with `quorate`. Or else the label `quorate` names each target's cluster,
# as with the Helm chart.
#
# critical: clients are affected, or data is at risk. warning: act before the next failure.
groups:
  - name: quorate-availability
    rules:
      - alert: QuorateNoPrimary
        # The second term covers a cluster in which no server answers at all. The third covers one
        # whose pods are all gone or pending, so that it has no targets.
        expr: |
          (max by (job, quorate) (quorate_primary_known)
          or 0 * max by (job, quorate) (up{job=~"quorate.*"})
          or 0 * max by (job, quorate) (max_over_time(up{quorate!=""}[1h]))) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: The cluster {{ or $labels.quorate $labels.job }} has no primary, and cannot write.
          description: >-
            Start the servers that are down; no acknowledged write is lost. `quorate cluster status`
            names them. If the disks of a majority are destroyed, use `quorate recover`.

      - alert: QuorateNoFailureTolerated
        # A cluster that is meant to have two voters is settled.
        expr: |
          max by (job, quorate) (quorate_failures_tolerated) == 0
          and max by (job, quorate) (quorate_voters) > 1
          and max by (job, quorate) (quorate_settled) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The cluster {{ or $labels.quorate $labels.job }} stops if one more voter fails.
          description: >-
            Start or replace the voters that are down, free the disks that are full, and stop no other
            server. `quorate cluster status` names them.

      - alert: QuorateUnsettled
        expr: max by (job, quorate) (quorate_settled) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The cluster {{ or $labels.quorate $labels.job }} lacks redundancy, or room for data.
          description: >-
            `quorate cluster status` says what is missing, and `quorate rm explain` what the manager
            waits for.

      - alert: QuorateServerAbsent
        # QuorateUnsettled covers a server that nothing has replaced.
        expr: max by (job, quorate) (quorate_absent_servers * quorate_settled) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The cluster {{ or $labels.quorate $labels.job }} has all its voters, but misses a machine.
          description: >-
            `quorate cluster status` names it. Start it, or remove it with `quorate cluster remove`.

      - alert: QuorateTargetDown
        expr: (up{job=~"quorate.*"} or up{quorate!=""}) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          description: >-
            Check the machine and the log of the process. If it runs, the page Targets of Prometheus
            shows the cause, such as an expired token.

      - alert: QuorateServerNotReady
        expr: quorate_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The server at {{ $labels.instance }} runs, but serves no clients.
          description: >-
            It may be cut off, or be catching up. `quorate cluster status` shows the reason.

      - alert: QuorateFrequentElections
        expr: max by (job, quorate) (increase(quorate_elections_total[15m])) > 6
        labels: {severity: warning}
        annotations:
          summary: The primary of {{ or $labels.quorate $labels.job }} keeps changing.
          description: >-
            Each election delays writes. `quorate cluster events` shows the causes, and `quorate
            doctor` whether the disks and links are too slow for the timeouts.

      - alert: QuorateStateDiffers
        expr: quorate_state_differs == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The data at {{ $labels.instance }} differs from that of other servers.
          description: >-
            The servers could not repair this, and can give different answers. Keep all data
            directories, and follow "Different data" in the chapter Troubleshooting.

  - name: quorate-performance
    rules:
      - alert: QuorateFollowerLags
        # Other alerts cover a follower that is down.
        expr: quorate_peer_lag_entries * quorate_peer_up > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} of {{ or $labels.quorate $labels.job }} is {{ $value }} log entries behind."
          description: Check its disk and its link with `quorate doctor`.

      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, rate(quorate_log_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Log syncs at {{ $labels.instance }} take up to {{ $value | humanizeDuration }}.
          description: >-
            Writes wait for the disks of a quorum. Move other load away from this disk, or give the
            server a faster one.

      - alert: QuorateOverloaded
        expr: rate(quorate_refusals_total{reason=~"overloaded|timeout"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Requests at {{ $labels.instance }} fail with `{{ $labels.reason }}`.
          description: >-
            The log's lines `slow request` show which stage takes the time. Reduce the load, or check
            the disks and links with `quorate doctor`.

      - alert: QuorateConnectionsRefused
        expr: increase(quorate_http_connections_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The server at {{ $labels.instance }} has refused connections.
          description: >-
            It has reached its connection limit. Let clients reuse their connections, or raise the
            server's limit on open files.

  - name: quorate-capacity
    rules:
      - alert: QuorateDiskLow
        expr: quorate_disk_low == 1
        labels: {severity: critical}
        annotations:
          summary: The disk at {{ $labels.instance }} is almost full.
          description: >-
            As the primary, this server rejects writes. Free some space; you can delete the
            directory `snapshots` in its data directory.

      - alert: QuorateMemoryHigh
        expr: quorate_memory_bytes / quorate_memory_limit_bytes > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The server at {{ $labels.instance }} uses {{ $value | humanizePercentage }} of the memory.
          description: >-
            It needs the other half to install a snapshot, and all servers hold the same data. Add
            memory, or delete data.

      - alert: QuorateDataMemoryAlmostFull
        expr: |
          max by (job, quorate) (quorate_data_memory_bytes)
          > 0.8 * max by (job, quorate) (quorate_data_memory_limit_bytes > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The data of {{ or $labels.quorate $labels.job }} exceeds 80 % of its share of the memory.
          description: >-
            At the limit, writes that add data fail. Delete data, or restart the servers with more
            memory, one at a time.

      - alert: QuorateStateAlmostFull
        expr: |
          max by (job, quorate) (quorate_state_size_bytes)
          > 0.8 * max by (job, quorate) (quorate_state_size_limit_bytes)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The data of {{ or $labels.quorate $labels.job }} exceeds 80 % of `max-state-size`.
          description: >-
            At the limit, writes that add data fail. Delete data, or raise the limit with `quorate
            cluster set max-state-size`.

  - name: quorate-jobs
    rules:
      - alert: QuorateJobsWait
        expr: |
          max by (job, quorate, queue) (quorate_queue_oldest_job_age_seconds) > 600
          and max by (job, quorate, queue) (quorate_queue_paused) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A job of the queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}.
          description: >-
            The queue has no workers, or too few. `quorate jobs ring --queue {{ $labels.queue }}` shows
            what each one does.

      - alert: QuorateKeyBlocked
        expr: |
          max by (job, quorate, queue) (quorate_queue_oldest_waiting_job_age_seconds) > 600
          and max by (job, quorate, queue) (quorate_queue_paused) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A job of the queue {{ $labels.queue }} has waited behind its key for {{ $value | humanizeDuration }}.
          description: >-
            An earlier job with the same key is slow, keeps failing, or keeps postponing itself.
            `quorate jobs list --queue {{ $labels.queue }}` shows the jobs with their keys.

      - alert: QuorateJobsFail
        expr: |
          max by (job, quorate, queue) (rate(quorate_queue_failures_total[10m]))
          > max by (job, quorate, queue) (rate(quorate_queue_completions_total[10m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Most attempts in the queue {{ $labels.queue }} fail.
          description: "`quorate jobs list --queue {{ $labels.queue }}` shows their errors."

      - alert: QuorateDeadLetters
        expr: max by (job, quorate, queue) (quorate_queue_dead_letters) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The queue {{ $labels.queue }} has {{ $value }} dead letters.
          description: >-
            `quorate jobs dead` lists them. Fix the cause and retry them, or cancel them.

      - alert: QuorateScheduleStopped
        expr: min by (job, quorate) (quorate_schedules_stopped) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A job schedule of {{ or $labels.quorate $labels.job }} does not fire.
          description: "`quorate doctor` names it, and the cause."

      - alert: QuorateServicePanics
        # A server that catches up sees old failures, so the server with the fewest counts.
        expr: min by (job, quorate, service, callback) (increase(quorate_service_panics_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.callback }} of the service {{ $labels.service }} in {{ or $labels.quorate $labels.job }} has
            panicked about {{ $value | printf "%.0f" }} times in 15 minutes.
          description: "The servers skip those calls. `quorate cluster panics` prints the last one."

  - name: quorate-repair
    rules:
      - alert: QuorateServerRestarts
        # The chart's PodMonitor scrapes no detectors, and a pod keeps running when its server exits.
        expr: |
          increase(quorate_lfd_exits_total[15m]) > 3
          or changes(process_start_time_seconds{quorate!=""}[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.server $labels.instance }} of {{ or $labels.quorate $labels.job }} keeps exiting."
          description: >-
            Search its log for `server exited`. The chapter Troubleshooting explains the exit codes.

      - alert: QuorateDetectorUnwatched
        expr: quorate_lfd_watched == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No global fault detector watches the local one at {{ $labels.instance }}.
          description: >-
            No manager would relaunch its server. Start the global detector, or correct the setting
            `gfd`. The local detector's log names the cause.

      - alert: QuorateNoManagerActs
        expr: max by (job, quorate) (quorate_rm_acting * quorate_rm_sees_view) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No manager repairs the cluster {{ or $labels.quorate $labels.job }}.
          description: >-
            `quorate rm explain` says why: the manager lacks the view of the global fault detector,
            runs with `--dry-run`, or is not in the primary's node.

      - alert: QuorateRepairFails
        expr: sum by (job, quorate) (increase(quorate_rm_changes_total{outcome="failed"}[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: The manager's changes to {{ or $labels.quorate $labels.job }} keep failing.
          description: "`quorate rm explain` shows the last change, and why it failed."

  - name: quorate-upkeep
    rules:
      - alert: QuorateBackupFailed
        expr: sum by (job, quorate) (increase(quorate_backup_failures_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: A backup of {{ or $labels.quorate $labels.job }} has failed.
          description: >-
            `quorate cluster events` names the cause, and `quorate doctor` tests the location from
            every server.

      - alert: QuorateBackupTooOld
        expr: |
          min by (job, quorate) (quorate_backup_age_seconds)
          > 2 * max by (job, quorate) (quorate_backup_interval_seconds)
          and max by (job, quorate) (quorate_backup_interval_seconds) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The newest backup of {{ or $labels.quorate $labels.job }} is older than two intervals of its schedule.
          description: >-
            Run `quorate doctor`, which tests the location, and then `quorate backup create`.

      - alert: QuorateArchiveTooOld
        # Even an idle cluster writes to its archive once a minute.
        expr: min by (job, quorate) (quorate_archive_age_seconds) > 150
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The archive of {{ or $labels.quorate $labels.job }} lacks the changes of the last minutes.
          description: >-
            Run `quorate doctor`, which tests the location. The primary's log has the error.

      - alert: QuorateRestoreTooOld
        # The limit is 5 minutes with an archive, two intervals with a schedule, and otherwise a day.
        expr: |
          max by (job, quorate) (
            (quorate_restore_age_seconds > 300 and max_over_time(quorate_archive_age_seconds[5m]) > 0)
            or quorate_restore_age_seconds > 300 + 2 * (quorate_backup_interval_seconds > 0)
            or (quorate_restore_age_seconds > 86400 and quorate_backup_interval_seconds == 0)
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: After a loss, {{ or $labels.quorate $labels.job }} would return with old data, or not at all.
          description: >-
            Run `quorate doctor`, which compares --restore-from with what the cluster has backed up.

      - alert: QuorateRestoreConflict
        expr: max by (job, quorate) (quorate_restore_conflict) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Another cluster writes to the backups of {{ or $labels.quorate $labels.job }}.
          description: >-
            A restore would wait for a person. `quorate doctor` names the other cluster.

      - alert: QuorateRestoreUnconfirmed
        expr: max by (job, quorate) (quorate_restore_unconfirmed) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The restore of {{ or $labels.quorate $labels.job }} has not stopped its original.
          description: >-
            Old servers could accept writes too. `quorate doctor` says what to do.

      - alert: QuorateCertificateNotRenewed
        # A server renews its certificate 10 days before the end.
        expr: |
          quorate_certificate_expiry_timestamp_seconds - time() < 7 * 86400
          and quorate_certificate_expiry_timestamp_seconds > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The server at {{ $labels.instance }} has not renewed its certificate.
          description: >-
            The other servers reject it when the certificate expires, within 7 days. Its log names
            the cause. Check its clock, and that it can write to its data directory.

      - alert: QuorateHttpCertificateExpires
        expr: |
          quorate_http_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          and quorate_http_certificate_expiry_timestamp_seconds > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The HTTP certificate at {{ $labels.instance }} expires within 14 days.
          description: >-
            Replace the files of `--http-cert` and `--http-key`. The server needs no restart.

      - alert: QuorateDnsFails
        expr: max by (job, quorate) (quorate_unresolved_members) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: DNS look-ups fail or are slow in the cluster {{ or $labels.quorate $labels.job }}.
          description: >-
            The servers use the last good addresses, but new machines and clients need DNS. `quorate
            doctor` names the hosts.

      - alert: QuorateClockAhead
        expr: quorate_clock_ahead_seconds > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock at {{ $labels.instance }} is {{ $value | humanizeDuration }} ahead.
          description: The cluster ignores this clock. Correct it, and run NTP on every machine.

      - alert: QuorateLogLinesLost
        expr: increase(quorate_log_lines_lost_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The log of {{ $labels.instance }} has a gap.
          description: >-
            Its stderr was stuck, full or closed. Check the program or the disk that takes the log.

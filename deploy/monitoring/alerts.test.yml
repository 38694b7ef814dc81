# Tests of alerts.yml, for `promtool test rules`. Each alert is checked before it fires, while it fires and after it resolves.
# Samples are one minute apart.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: BatonDaemonDown
    interval: 1m
    input_series:
      - { series: 'up{job="baton",instance="a"}', values: 1x2 0x5 1x5 }
      - { series: 'up{job="other",instance="a"}', values: 0x20 }
    alert_rule_test:
      - { alertname: BatonDaemonDown, eval_time: 4m }
      - alertname: BatonDaemonDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, instance: a }
            exp_annotations:
              summary: Prometheus cannot scrape a
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batondaemondown
      - { alertname: BatonDaemonDown, eval_time: 9m }

  - name: BatonNoQuorum
    interval: 1m
    input_series:
      - { series: 'clusterd_quorum{job="baton",instance="a"}', values: 1x2 0x5 1x5 }
      - { series: 'clusterd_member{job="baton",instance="a"}', values: 1x20 }
      - { series: 'clusterd_quorum{job="baton",instance="new"}', values: 0x20 }
      - { series: 'clusterd_member{job="baton",instance="new"}', values: 0x20 }
    alert_rule_test:
      - { alertname: BatonNoQuorum, eval_time: 3m }
      - alertname: BatonNoQuorum
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, instance: a }
            exp_annotations:
              summary: a cannot reach a quorum
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonnoquorum
      - { alertname: BatonNoQuorum, eval_time: 9m }

  - name: BatonQuorumAtRisk
    interval: 1m
    input_series:
      - { series: 'clusterd_quorum_margin{job="baton",instance="a"}', values: 1x2 0x20 1x5 }
      - { series: 'clusterd_voters{job="baton",instance="a"}', values: 3x40 }
      - { series: 'clusterd_quorum_margin{job="baton-single"}', values: 0x40 }
      - { series: 'clusterd_voters{job="baton-single"}', values: 1x40 }
    alert_rule_test:
      - { alertname: BatonQuorumAtRisk, eval_time: 17m }
      - alertname: BatonQuorumAtRisk
        eval_time: 18m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton }
            exp_annotations:
              summary: One more voter failure would lose the quorum
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonquorumatrisk
      - { alertname: BatonQuorumAtRisk, eval_time: 25m }

  - name: BatonNodeLost
    interval: 1m
    input_series:
      - { series: 'clusterd_node_state{job="baton",instance="a",node="n2",state="lost"}', values: 0x2 1x5 0x5 }
      - { series: 'clusterd_node_state{job="baton",instance="b",node="n2",state="lost"}', values: 0x2 1x5 0x5 }
      - { series: 'clusterd_node_state{job="baton",instance="a",node="n1",state="up"}', values: 1x20 }
    alert_rule_test:
      - { alertname: BatonNodeLost, eval_time: 3m }
      - alertname: BatonNodeLost
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, node: n2, state: lost }
            exp_annotations:
              summary: Node n2 is lost
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonnodelost
      - { alertname: BatonNodeLost, eval_time: 9m }

  - name: BatonNodeIsolated
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="node-isolated"}', values: 0x2 1x9 0x9 }
    alert_rule_test:
      - { alertname: BatonNodeIsolated, eval_time: 3m }
      - alertname: BatonNodeIsolated
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, kind: node-isolated }
            exp_annotations:
              summary: A node is cut off from the cluster, but alive on shared storage
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonnodeisolated
      - { alertname: BatonNodeIsolated, eval_time: 13m }

  - name: BatonClusterLinksDown
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="links-down"}', values: 0x2 1x9 0x9 }
    alert_rule_test:
      - { alertname: BatonClusterLinksDown, eval_time: 7m }
      - alertname: BatonClusterLinksDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, kind: links-down }
            exp_annotations:
              summary: A cluster network is down or unreliable
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonclusterlinksdown
      - { alertname: BatonClusterLinksDown, eval_time: 13m }

  - name: BatonUplinkDown
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="uplink-down"}', values: 0x2 1x9 0x9 }
    alert_rule_test:
      - { alertname: BatonUplinkDown, eval_time: 3m }
      - alertname: BatonUplinkDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, kind: uplink-down }
            exp_annotations:
              summary: The uplink of a guest bridge is down on a node
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonuplinkdown
      - { alertname: BatonUplinkDown, eval_time: 13m }

  - name: BatonMemoryPressure
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="memory-pressure"}', values: 0x2 1x9 0x9 }
    alert_rule_test:
      - { alertname: BatonMemoryPressure, eval_time: 3m }
      - alertname: BatonMemoryPressure
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, kind: memory-pressure }
            exp_annotations:
              summary: An overcommitted node is running out of memory
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonmemorypressure
      - { alertname: BatonMemoryPressure, eval_time: 13m }

  - name: BatonOptionalPartFailing
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="part-failing"}', values: 0x2 1x9 0x9 }
    alert_rule_test:
      - { alertname: BatonOptionalPartFailing, eval_time: 7m }
      - alertname: BatonOptionalPartFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, kind: part-failing }
            exp_annotations:
              summary: An optional part of a node is broken
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonoptionalpartfailing
      - { alertname: BatonOptionalPartFailing, eval_time: 13m }

  - name: BatonCertificateNotReplaced
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="certificate-ends"}', values: 0x2 1x9 0x9 }
    alert_rule_test:
      - { alertname: BatonCertificateNotReplaced, eval_time: 7m }
      - alertname: BatonCertificateNotReplaced
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, kind: certificate-ends }
            exp_annotations:
              summary: A certificate expires soon or has expired
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batoncertificatenotreplaced
      - { alertname: BatonCertificateNotReplaced, eval_time: 13m }

  - name: BatonNodeLossNotTolerated
    interval: 1m
    input_series:
      - { series: 'clusterd_tolerates_node_loss{job="baton",instance="a"}', values: 1x2 0x35 1x5 }
      - { series: 'clusterd_quorum{job="baton",instance="a"}', values: 1x50 }
      - { series: 'clusterd_voters{job="baton",instance="a"}', values: 3x50 }
    alert_rule_test:
      - { alertname: BatonNodeLossNotTolerated, eval_time: 32m }
      - alertname: BatonNodeLossNotTolerated
        eval_time: 33m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton }
            exp_annotations:
              summary: The cluster would not recover fully from the loss of one node
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonnodelossnottolerated
      - { alertname: BatonNodeLossNotTolerated, eval_time: 40m }

  - name: BatonLeaderChangesOften
    interval: 1m
    input_series:
      - { series: 'clusterd_raft_leader_changes_total{job="baton",instance="a"}', values: 1x15 2+1x9 11x30 }
    alert_rule_test:
      - { alertname: BatonLeaderChangesOften, eval_time: 20m }
      - alertname: BatonLeaderChangesOften
        eval_time: 26m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton }
            exp_annotations:
              summary: The Raft leader changes often
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonleaderchangesoften
      - { alertname: BatonLeaderChangesOften, eval_time: 45m }

  - name: BatonLeaseRenewalsSlow
    interval: 1m
    input_series:
      - { series: 'clusterd_lease_renew_duration_seconds_bucket{job="baton",instance="a",le="1"}', values: 0+60x5 350+50x19 1360+60x15 }
      - { series: 'clusterd_lease_renew_duration_seconds_bucket{job="baton",instance="a",le="2"}', values: 0+60x40 }
      - { series: 'clusterd_lease_renew_duration_seconds_bucket{job="baton",instance="a",le="+Inf"}', values: 0+60x40 }
    alert_rule_test:
      - { alertname: BatonLeaseRenewalsSlow, eval_time: 12m }
      - alertname: BatonLeaseRenewalsSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, instance: a }
            exp_annotations:
              summary: Lease renewals of a take more than a second
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonleaserenewalsslow
      - { alertname: BatonLeaseRenewalsSlow, eval_time: 35m }

  - name: BatonLeaseExpired
    interval: 1m
    input_series:
      - { series: 'clusterd_lease_expirations_total{job="baton",instance="a"}', values: 0x5 1x30 }
    alert_rule_test:
      - { alertname: BatonLeaseExpired, eval_time: 5m }
      - alertname: BatonLeaseExpired
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, instance: a }
            exp_annotations:
              summary: The lease of a expired
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonleaseexpired
      - { alertname: BatonLeaseExpired, eval_time: 25m }

  - name: BatonDataDirectoryFull
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="disk-full"}', values: 0x2 1x5 0x9 }
      - { series: 'clusterd_alerts{job="baton",instance="b",kind="disk-full"}', values: 0x2 1x5 0x9 }
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="reports-unknown"}', values: 1x60 }
    alert_rule_test:
      - { alertname: BatonDataDirectoryFull, eval_time: 3m }
      - alertname: BatonDataDirectoryFull
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, kind: disk-full }
            exp_annotations:
              summary: The data directory of a node is almost full
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batondatadirectoryfull
      - { alertname: BatonDataDirectoryFull, eval_time: 9m }

  - name: BatonCertificateExpiring
    interval: 1m
    input_series:
      - { series: 'clusterd_certificate_expiry_seconds{job="baton",instance="a",kind="node"}', values: 300000x2 80000x15 600000x5 }
      - { series: 'clusterd_certificate_expiry_seconds{job="baton",instance="a",kind="issuing"}', values: 5000000x30 }
    alert_rule_test:
      - { alertname: BatonCertificateExpiring, eval_time: 12m }
      - alertname: BatonCertificateExpiring
        eval_time: 13m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, instance: a, kind: node }
            exp_annotations:
              summary: The node certificate expires soon
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batoncertificateexpiring
      - { alertname: BatonCertificateExpiring, eval_time: 20m }

  - name: BatonNeedsAttention
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="ha-disarmed"}', values: 0x2 1x35 0x9 }
      - { series: 'clusterd_alerts{job="baton",instance="b",kind="ha-disarmed"}', values: 0x2 1x35 0x9 }
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="reports-unknown"}', values: 1x60 }
    alert_rule_test:
      - { alertname: BatonNeedsAttention, eval_time: 32m }
      - alertname: BatonNeedsAttention
        eval_time: 33m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, kind: ha-disarmed }
            exp_annotations:
              summary: The cluster has the alert ha-disarmed
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonneedsattention
      - { alertname: BatonNeedsAttention, eval_time: 40m }

  - name: BatonVmNotRunning
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="machine-held"}', values: 0x2 1x10 0x9 }
      - { series: 'clusterd_alerts{job="baton",instance="b",kind="machine-held"}', values: 0x2 1x10 0x9 }
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="reports-unknown"}', values: 1x60 }
    alert_rule_test:
      - { alertname: BatonVmNotRunning, eval_time: 7m }
      - alertname: BatonVmNotRunning
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, kind: machine-held }
            exp_annotations:
              summary: A VM that should run is not running (machine-held)
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvmnotrunning
      - { alertname: BatonVmNotRunning, eval_time: 15m }

  - name: BatonMigrationsFailing
    interval: 1m
    input_series:
      - { series: 'clusterd_migration_failed_total{job="baton",instance="a",phase="active"}', values: 0x30 1x5 2x50 }
      - { series: 'clusterd_migration_failed_total{job="baton",instance="b",phase="active"}', values: 0x40 2x50 }
    alert_rule_test:
      - { alertname: BatonMigrationsFailing, eval_time: 39m }
      - alertname: BatonMigrationsFailing
        eval_time: 42m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton }
            exp_annotations:
              summary: Several migrations have failed
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonmigrationsfailing
      - { alertname: BatonMigrationsFailing, eval_time: 75m }

  - name: BatonDrainStuck
    interval: 1m
    input_series:
      - { series: 'clusterd_drain_remaining_vms{job="baton",instance="a",node="n1"}', values: 2x35 0x10 }
      - { series: 'clusterd_drain_remaining_vms{job="baton",instance="a",node="n2"}', values: 60-1x50 }
    alert_rule_test:
      - { alertname: BatonDrainStuck, eval_time: 29m }
      - alertname: BatonDrainStuck
        eval_time: 31m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, node: n1 }
            exp_annotations:
              summary: The drain of n1 makes no progress
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batondrainstuck
      - { alertname: BatonDrainStuck, eval_time: 40m }

  - name: BatonVolumeUnreachable
    interval: 1m
    input_series:
      - { series: 'clusterd_volume_up{job="baton",instance="a",volume="v"}', values: 0x20 }
      - { series: 'clusterd_volume_up{job="baton",instance="b",volume="v"}', values: 1x4 0x5 1x5 }
    alert_rule_test:
      - { alertname: BatonVolumeUnreachable, eval_time: 5m }
      - alertname: BatonVolumeUnreachable
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, volume: v }
            exp_annotations:
              summary: No node can reach volume v
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvolumeunreachable
      - { alertname: BatonVolumeUnreachable, eval_time: 11m }

  - name: BatonStoragePathLost
    interval: 1m
    input_series:
      - { series: 'clusterd_volume_up{job="baton",instance="a",volume="v"}', values: 1x2 0x10 1x5 }
      - { series: 'clusterd_volume_up{job="baton",instance="b",volume="v"}', values: 1x20 }
      - { series: 'clusterd_volume_up{job="baton",instance="a",volume="down"}', values: 0x20 }
    alert_rule_test:
      - { alertname: BatonStoragePathLost, eval_time: 7m }
      - alertname: BatonStoragePathLost
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, instance: a, volume: v }
            exp_annotations:
              summary: a cannot reach volume v
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonstoragepathlost
      - { alertname: BatonStoragePathLost, eval_time: 15m }

  - name: BatonCephFailure
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="ceph-failure"}', values: 0x2 1x5 0x5 }
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="ceph-warning"}', values: 1x20 }
    alert_rule_test:
      - { alertname: BatonCephFailure, eval_time: 4m }
      - alertname: BatonCephFailure
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, kind: ceph-failure }
            exp_annotations:
              summary: Ceph has lost a daemon, reports an error or does not answer
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batoncephfailure
      - { alertname: BatonCephFailure, eval_time: 9m }
      - { alertname: BatonNeedsAttention, eval_time: 20m }

  - name: BatonVolumeAlmostFull
    interval: 1m
    input_series:
      - { series: 'clusterd_volume_free_bytes{job="baton",instance="a",volume="v"}', values: 11x2 9x15 50x5 }
      - { series: 'clusterd_volume_size_bytes{job="baton",instance="a",volume="v"}', values: 100x30 }
    alert_rule_test:
      - { alertname: BatonVolumeAlmostFull, eval_time: 12m }
      - alertname: BatonVolumeAlmostFull
        eval_time: 13m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, volume: v }
            exp_annotations:
              summary: Volume v has less than 10% free space
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvolumealmostfull
      - { alertname: BatonVolumeAlmostFull, eval_time: 20m }

  - name: BatonVmStorageStalled
    interval: 1m
    input_series:
      - { series: 'clusterd_vm_storage_waiting{job="baton",instance="a",vm="db"}', values: 0x2 1x5 0x5 }
    alert_rule_test:
      - { alertname: BatonVmStorageStalled, eval_time: 4m }
      - alertname: BatonVmStorageStalled
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, job: baton, instance: a, vm: db }
            exp_annotations:
              summary: VM db is waiting for its storage
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvmstoragestalled
      - { alertname: BatonVmStorageStalled, eval_time: 9m }

  - name: BatonVmBackupMissing
    interval: 1m
    input_series:
      - { series: 'clusterd_backup_schedule_failed_vms{job="baton",instance="a",schedule="nightly"}', values: 0x2 1x10 0x30 }
      - { series: 'clusterd_backup_schedule_overdue_vms{job="baton",instance="a",schedule="nightly"}', values: 0x12 1x15 0x15 }
    alert_rule_test:
      - { alertname: BatonVmBackupMissing, eval_time: 22m }
      - alertname: BatonVmBackupMissing
        eval_time: 23m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, schedule: nightly }
            exp_annotations:
              summary: Backups of schedule nightly have failed or are overdue
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvmbackupmissing
      - { alertname: BatonVmBackupMissing, eval_time: 30m }

  - name: BatonReplicaAtRisk
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="replica-overdue"}', values: 0x2 1x3 0x10 }
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="replica-disputed"}', values: 0x7 1x3 0x5 }
    alert_rule_test:
      - { alertname: BatonReplicaAtRisk, eval_time: 3m }
      - alertname: BatonReplicaAtRisk
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, kind: replica-overdue }
            exp_annotations:
              summary: A replicated VM has the alert replica-overdue
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonreplicaatrisk
      - alertname: BatonReplicaAtRisk
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, kind: replica-disputed }
            exp_annotations:
              summary: A replicated VM has the alert replica-disputed
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonreplicaatrisk
      - { alertname: BatonReplicaAtRisk, eval_time: 13m }

  - name: BatonClusterBackupOld
    interval: 1m
    input_series:
      - { series: 'clusterd_cluster_backup_timestamp_seconds{job="baton",instance="a"}', values: 0x139 8400x10 }
      - { series: 'clusterd_cluster_backup_interval_seconds{job="baton",instance="a"}', values: 3600x150 }
      - { series: 'clusterd_cluster_backup_timestamp_seconds{job="baton",instance="disabled"}', values: 0x150 }
      - { series: 'clusterd_cluster_backup_interval_seconds{job="baton",instance="disabled"}', values: 0x150 }
    alert_rule_test:
      - { alertname: BatonClusterBackupOld, eval_time: 135m }
      - alertname: BatonClusterBackupOld
        eval_time: 137m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, instance: a }
            exp_annotations:
              summary: a has no recent cluster backup
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonclusterbackupold
      - { alertname: BatonClusterBackupOld, eval_time: 141m }

  - name: BatonClusterBackupCopyFailing
    interval: 1m
    input_series:
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="backups-fail"}', values: 0x2 1x5 0x9 }
      - { series: 'clusterd_alerts{job="baton",instance="b",kind="backups-fail"}', values: 0x2 1x5 0x9 }
      - { series: 'clusterd_alerts{job="baton",instance="a",kind="reports-unknown"}', values: 1x60 }
    alert_rule_test:
      - { alertname: BatonClusterBackupCopyFailing, eval_time: 3m }
      - alertname: BatonClusterBackupCopyFailing
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, kind: backups-fail }
            exp_annotations:
              summary: Cluster backups cannot be copied to the backup volume
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonclusterbackupcopyfailing
      - { alertname: BatonClusterBackupCopyFailing, eval_time: 9m }

  - name: BatonApiErrors
    interval: 1m
    input_series:
      - { series: 'clusterd_api_request_duration_seconds_count{job="baton",instance="a",code="200"}', values: 0+90x40 }
      - { series: 'clusterd_api_request_duration_seconds_count{job="baton",instance="a",code="500"}', values: 0x5 20+20x19 400x15 }
    alert_rule_test:
      - { alertname: BatonApiErrors, eval_time: 14m }
      - alertname: BatonApiErrors
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, instance: a }
            exp_annotations:
              summary: More than 5% of the REST requests to a fail
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonapierrors
      - { alertname: BatonApiErrors, eval_time: 35m }

  - name: BatonSignInFailures
    interval: 1m
    input_series:
      - { series: 'clusterd_sign_in_failures_total{job="baton",instance="a"}', values: 0x10 3x4 40x20 }
    alert_rule_test:
      - { alertname: BatonSignInFailures, eval_time: 15m }
      - alertname: BatonSignInFailures
        eval_time: 17m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton }
            exp_annotations:
              summary: Many sign-ins to the web console have failed
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonsigninfailures
      - { alertname: BatonSignInFailures, eval_time: 30m }

  - name: BatonWebhookFailing
    interval: 1m
    input_series:
      - { series: 'clusterd_webhook_failures_total{job="baton",instance="a"}', values: 0x15 1x4 9x30 }
    alert_rule_test:
      - { alertname: BatonWebhookFailing, eval_time: 20m }
      - alertname: BatonWebhookFailing
        eval_time: 22m
        exp_alerts:
          - exp_labels: { severity: warning, job: baton, instance: a }
            exp_annotations:
              summary: a cannot deliver alert notifications
              runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonwebhookfailing
      - { alertname: BatonWebhookFailing, eval_time: 40m }

# Prometheus alerting rules for Baton. Each cluster must be one scrape job whose name starts with "baton".
# `runbook_url` points to the manual that the baton-node package installs. Replace its prefix if you publish the manual.
# After a change, run `promtool test rules alerts.test.yml`.

groups:
  - name: baton-cluster
    rules:
      - alert: BatonDaemonDown
        expr: up{job=~"baton.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batondaemondown

      - alert: BatonNoQuorum
        expr: clusterd_quorum == 0 and clusterd_member == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot reach a quorum"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonnoquorum

      - alert: BatonQuorumAtRisk
        expr: max by (job) (clusterd_quorum_margin == 0 and clusterd_voters > 1)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "One more voter failure would lose the quorum"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonquorumatrisk

      - alert: BatonNodeLost
        expr: >-
          max by (job, node, state) (clusterd_node_state{state=~"suspect|lost|quarantined"}) == 1
          unless on (job, node) clusterd_node_maintenance == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.node }} is {{ $labels.state }}"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonnodelost

      - alert: BatonNodeIsolated
        expr: max by (job, kind) (clusterd_alerts{kind=~"node-isolated"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A node is cut off from the cluster, but alive on shared storage"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonnodeisolated

      - alert: BatonClusterLinksDown
        expr: max by (job, kind) (clusterd_alerts{kind=~"links-down"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A cluster network is down or unreliable"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonclusterlinksdown

      - alert: BatonUplinkDown
        expr: max by (job, kind) (clusterd_alerts{kind=~"uplink-down"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The uplink of a guest bridge is down on a node"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonuplinkdown

      - alert: BatonMemoryPressure
        expr: max by (job, kind) (clusterd_alerts{kind=~"memory-pressure"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "An overcommitted node is running out of memory"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonmemorypressure

      - alert: BatonNodeLossNotTolerated
        expr: max by (job) (clusterd_tolerates_node_loss and clusterd_quorum == 1 and clusterd_voters > 1) == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The cluster would not recover fully from the loss of one node"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonnodelossnottolerated

      - alert: BatonLeaderChangesOften
        expr: max by (job) (increase(clusterd_raft_leader_changes_total[15m])) > 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The Raft leader changes often"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonleaderchangesoften

      - alert: BatonLeaseRenewalsSlow
        expr: histogram_quantile(0.99, rate(clusterd_lease_renew_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Lease renewals of {{ $labels.instance }} take more than a second"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonleaserenewalsslow

      - alert: BatonLeaseExpired
        expr: increase(clusterd_lease_expirations_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The lease of {{ $labels.instance }} expired"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonleaseexpired

      - alert: BatonDataDirectoryFull
        expr: max by (job, kind) (clusterd_alerts{kind=~"disk-full"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The data directory of a node is almost full"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batondatadirectoryfull

      - alert: BatonCertificateExpiring
        expr: |
          clusterd_certificate_expiry_seconds{kind="node"} < 86400
          or
          min by (job, kind) (clusterd_certificate_expiry_seconds{kind!="node"}) < 30 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.kind }} certificate expires soon"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batoncertificateexpiring

      - alert: BatonOptionalPartFailing
        expr: max by (job, kind) (clusterd_alerts{kind=~"part-failing"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "An optional part of a node is broken"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonoptionalpartfailing

      - alert: BatonCertificateNotReplaced
        expr: max by (job, kind) (clusterd_alerts{kind=~"certificate-ends"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A certificate expires soon or has expired"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batoncertificatenotreplaced

      - alert: BatonNeedsAttention
        expr: |
          max by (job, kind) (clusterd_alerts{kind=~"ha-disarmed|cluster-shutdown|node-maintenance|kvm-missing|vhost-net-missing|lun-rescan-needed|image-damaged|volume-ignores-flushes|volume-public|volume-unencrypted|duplicate-address|cpu-baseline|ceph-warning|ceph-redundancy|votes-needed|failover-capacity|rule-violated|off-migration-networks|move-unfinished|scheduled-vm-absent|scheduled-snapshot-failed|backup-prune-failed|backup-same-volume|backup-verify-failed|operation-failing|table-full|token-ends"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has the alert {{ $labels.kind }}"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonneedsattention

  - name: baton-vms
    rules:
      - alert: BatonVmNotRunning
        expr: max by (job, kind) (clusterd_alerts{kind=~"machine-held|machine-waits"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A VM that should run is not running ({{ $labels.kind }})"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvmnotrunning

      - alert: BatonMigrationsFailing
        expr: sum by (job) (increase(clusterd_migration_failed_total[30m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "Several migrations have failed"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonmigrationsfailing

      - alert: BatonDrainStuck
        expr: |
          max by (job, node) (clusterd_drain_remaining_vms) > 0
          unless
          max by (job, node) (delta(clusterd_drain_remaining_vms[15m])) < 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The drain of {{ $labels.node }} makes no progress"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batondrainstuck

  - name: baton-storage
    rules:
      - alert: BatonVolumeUnreachable
        expr: max by (job, volume) (clusterd_volume_up) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node can reach volume {{ $labels.volume }}"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvolumeunreachable

      - alert: BatonStoragePathLost
        expr: clusterd_volume_up == 0 and on (job, volume) clusterd_volume_up == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach volume {{ $labels.volume }}"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonstoragepathlost

      - alert: BatonCephFailure
        expr: max by (job, kind) (clusterd_alerts{kind=~"ceph-failure"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Ceph has lost a daemon, reports an error or does not answer"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batoncephfailure

      - alert: BatonVolumeAlmostFull
        expr: min by (job, volume) (clusterd_volume_free_bytes / clusterd_volume_size_bytes) < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Volume {{ $labels.volume }} has less than 10% free space"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvolumealmostfull

      - alert: BatonVmStorageStalled
        expr: clusterd_vm_storage_waiting == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "VM {{ $labels.vm }} is waiting for its storage"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvmstoragestalled

      - alert: BatonVmBackupMissing
        expr: max by (job, schedule) (clusterd_backup_schedule_failed_vms + clusterd_backup_schedule_overdue_vms) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "Backups of schedule {{ $labels.schedule }} have failed or are overdue"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonvmbackupmissing

      - alert: BatonReplicaAtRisk
        expr: max by (job, kind) (clusterd_alerts{kind=~"replica-overdue|replica-disputed|replica-mismatch|replica-unverified"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A replicated VM has the alert {{ $labels.kind }}"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonreplicaatrisk

      - alert: BatonClusterBackupOld
        expr: time() - clusterd_cluster_backup_timestamp_seconds > 2 * (clusterd_cluster_backup_interval_seconds > 0)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no recent cluster backup"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonclusterbackupold

      - alert: BatonClusterBackupCopyFailing
        expr: max by (job, kind) (clusterd_alerts{kind=~"backups-fail"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Cluster backups cannot be copied to the backup volume"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonclusterbackupcopyfailing

  - name: baton-access
    rules:
      - alert: BatonApiErrors
        expr: |
          sum by (job, instance) (rate(clusterd_api_request_duration_seconds_count{code=~"5.."}[5m]))
          /
          sum by (job, instance) (rate(clusterd_api_request_duration_seconds_count[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 5% of the REST requests to {{ $labels.instance }} fail"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonapierrors

      - alert: BatonSignInFailures
        expr: sum by (job) (increase(clusterd_sign_in_failures_total[10m])) > 20
        labels: { severity: warning }
        annotations:
          summary: "Many sign-ins to the web console have failed"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonsigninfailures

      - alert: BatonWebhookFailing
        expr: |
          increase(clusterd_webhook_failures_total[15m]) > 5
          or
          increase(clusterd_webhook_notifications_total{result="dropped"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot deliver alert notifications"
          runbook_url: file:///usr/share/doc/baton/docs/runbooks.md#batonwebhookfailing

# promtool test rules packaging/prometheus/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a healthy cluster of three is quiet
    interval: 30s
    input_series:
      - { series: 'up{job="holdfast", instance="hf1"}', values: '1x60' }
      - { series: 'holdfast_raft_is_leader{job="holdfast", instance="hf1"}', values: '1x60' }
      - { series: 'holdfast_raft_is_leader{job="holdfast", instance="hf2"}', values: '0x60' }
      - { series: 'holdfast_raft_term{job="holdfast", instance="hf1"}', values: '7x60' }
      - { series: 'holdfast_raft_applied_index{job="holdfast", instance="hf1"}', values: '5000+100x60' }
      - { series: 'holdfast_raft_applied_index{job="holdfast", instance="hf2"}', values: '4990+100x60' }
      - { series: 'holdfast_nodes{job="holdfast", instance="hf1"}', values: '100x60' }
      - { series: 'holdfast_heartbeats_missed_total{job="holdfast", instance="hf1"}', values: '0x40 1x20' }
      - { series: 'holdfast_raft_diverged{job="holdfast", instance="hf1"}', values: '0x60' }
      - { series: 'holdfast_disk_free_bytes{job="holdfast", instance="hf1"}', values: '9000000000x60' }
      - { series: 'holdfast_disk_min_free_bytes{job="holdfast", instance="hf1"}', values: '67108864x60' }
      - { series: 'holdfast_disk_writes_refused{job="holdfast", instance="hf1"}', values: '0x60' }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '3000000x60' }
    alert_rule_test:
      - { eval_time: 28m, alertname: HoldfastServerDown, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastNoLeader, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastTwoLeaders, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastElections, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastFollowerBehind, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastNodesLost, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastDiverged, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastNoWrites, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastDiskShort, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastDiskFills, exp_alerts: [] }
      - { eval_time: 28m, alertname: HoldfastCertificateExpires, exp_alerts: [] }

  - name: a start is quiet, and a lasting condition is not
    interval: 30s
    input_series:
      - { series: 'holdfast_health_condition{job="holdfast", instance="hf1", condition="starting"}', values: '2 0x20' }
      - { series: 'holdfast_health_condition{job="holdfast", instance="hf1", condition="writes_stalled"}', values: '0x4 2x16' }
      - { series: 'holdfast_health_condition{job="holdfast", instance="hf2", condition="behind"}', values: '1x20' }
    alert_rule_test:
      - { eval_time: 2m, alertname: HoldfastUnavailable, exp_alerts: [] }
      - eval_time: 6m
        alertname: HoldfastUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast, instance: hf1, condition: writes_stalled }
            exp_annotations:
              summary: "hf1 is unavailable: writes_stalled"
              description: "Calls fail at this server. holdfast server health shows the cause and the remedy: holdfast-health(7)."
      - eval_time: 6m
        alertname: HoldfastDegraded
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf2, condition: behind }
            exp_annotations:
              summary: "hf2 is degraded: behind"
              description: "It still serves. holdfast server health shows the cause and the remedy: holdfast-health(7)."

  - name: a server that is gone, and nobody who leads
    interval: 30s
    input_series:
      - { series: 'up{job="holdfast", instance="hf1"}', values: '1x4 0x20' }
      - { series: 'holdfast_raft_is_leader{job="holdfast", instance="hf2"}', values: '0x30' }
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastServerDown
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "hf1 does not answer"
              description: "A cluster goes on while a majority is there. Look at systemctl status holdfastd on that machine."
      - eval_time: 5m
        alertname: HoldfastNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast }
            exp_annotations:
              summary: "no server of holdfast leads"
              description: "Nothing can be written. See whether a majority of the servers is up and reaches each other: holdfast doctor."

  - name: a follower that does not keep up, and a fifth of the nodes at once
    interval: 30s
    input_series:
      - { series: 'holdfast_raft_applied_index{job="holdfast", instance="hf1"}', values: '20000x30' }
      - { series: 'holdfast_raft_applied_index{job="holdfast", instance="hf2"}', values: '100x30' }
      - { series: 'holdfast_nodes{job="holdfast", instance="hf1"}', values: '100x30' }
      - { series: 'holdfast_heartbeats_missed_total{job="holdfast", instance="hf1"}', values: '0x10 20x20' }
    alert_rule_test:
      - eval_time: 10m
        alertname: HoldfastFollowerBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf2 }
            exp_annotations:
              summary: "hf2 is 19900 entries behind"
              description: "Its disk or its network does not keep up with what is written."
      - eval_time: 6m
        alertname: HoldfastNodesLost
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast }
            exp_annotations:
              summary: "more than a tenth of the nodes, and more than two, went down within 5 minutes"
              description: "A network between them and the servers, or servers that are overloaded."

  - name: one of three machines is switched off
    interval: 30s
    input_series:
      - { series: 'holdfast_nodes{job="holdfast", instance="hf1"}', values: '3x30' }
      - { series: 'holdfast_heartbeats_missed_total{job="holdfast", instance="hf1"}', values: '0x10 1x20' }
    alert_rule_test:
      - { eval_time: 6m, alertname: HoldfastNodesLost, exp_alerts: [] }

  - name: a follower without room, then the leader too
    interval: 30s
    input_series:
      - { series: 'holdfast_disk_free_bytes{job="holdfast", instance="hf1"}', values: '9000000000x20 33554432x40' }
      - { series: 'holdfast_disk_free_bytes{job="holdfast", instance="hf2"}', values: '50331648x60' }
      - { series: 'holdfast_disk_min_free_bytes{job="holdfast", instance="hf1"}', values: '67108864x60' }
      - { series: 'holdfast_disk_min_free_bytes{job="holdfast", instance="hf2"}', values: '67108864x60' }
      - { series: 'holdfast_disk_writes_refused{job="holdfast", instance="hf1"}', values: '0x20 1x40' }
      - { series: 'holdfast_disk_writes_refused{job="holdfast", instance="hf2"}', values: '1x60' }
      - { series: 'holdfast_raft_is_leader{job="holdfast", instance="hf1"}', values: '1x60' }
      - { series: 'holdfast_raft_is_leader{job="holdfast", instance="hf2"}', values: '0x60' }
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastDiskShort
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf2 }
            exp_annotations:
              summary: "hf2 refuses writes: 48MiB free"
              description: "The disk of its data folder has less than its reserve: cluster.min_free_space plus a snapshot. Another server leads, if one has room, and this one may fall behind. Enlarge the disk, remove other files or delete variables."
      - { eval_time: 5m, alertname: HoldfastNoWrites, exp_alerts: [] }
      - eval_time: 15m
        alertname: HoldfastNoWrites
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "hf1 leads holdfast and refuses writes"
              description: "The disks of too many servers are short of room. HoldfastDiskShort names them, and so does holdfast server health. Make room: writes are taken again by themselves."
      - eval_time: 12m
        alertname: HoldfastDiskFills
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf2 }
            exp_annotations:
              summary: "hf2 has 48MiB free"
              description: "Below its reserve, cluster.min_free_space plus a snapshot, it refuses writes. Enlarge the disk of its data folder, remove other files or delete variables."

  - name: a certificate with a day left, connections refused, elections, a panic
    interval: 30s
    input_series:
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '86400x60' }
      - { series: 'holdfast_rpc_connections_rejected_total{job="holdfast", instance="hf1"}', values: '0+1x60' }
      - { series: 'holdfast_http_connections_rejected_total{job="holdfast", instance="hf1"}', values: '0x60' }
      - { series: 'holdfast_raft_term{job="holdfast", instance="hf1"}', values: '1+1x60' }
      - { series: 'holdfast_handler_panics_total{job="holdfast", instance="hf1"}', values: '0x20 1x40' }
      - { series: 'holdfast_backup_age_seconds{job="holdfast", instance="hf1"}', values: '172000+30x60' }
      - { series: 'holdfast_backup_age_seconds{job="holdfast", instance="hf2"}', values: '0x60' }
      - { series: 'holdfast_backups_damaged{job="holdfast", instance="hf1"}', values: '0x10 1x50' }
      - { series: 'holdfast_backup_failures_total{job="holdfast", instance="hf1"}', values: '0x10 1x50' }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="HoldfastBackupDamaged"}', value: 1 }
          - { labels: '{alertname="HoldfastBackupFails"}', value: 1 }
          - { labels: '{alertname="HoldfastBackupOld"}', value: 1 }
          - { labels: '{alertname="HoldfastCertificateExpires"}', value: 1 }
          - { labels: '{alertname="HoldfastCertificateExpiresSoon"}', value: 1 }
          - { labels: '{alertname="HoldfastConnectionsRefused"}', value: 1 }
          - { labels: '{alertname="HoldfastElections"}', value: 1 }
          - { labels: '{alertname="HoldfastHandlerPanic"}', value: 1 }

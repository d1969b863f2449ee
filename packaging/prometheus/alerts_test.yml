# promtool test rules packaging/prometheus/alerts_test.yml
# Every rule needs a case in which it fires and one in which it is silent; tests/library/docs.rs checks that.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a healthy cluster of three is quiet
    interval: 30s
    input_series:
      - { series: 'up{job="holdfast", instance="hf1"}', values: '1x60' }
      - { series: 'holdfast_raft_is_leader{job="holdfast", instance="hf1"}', values: '1x60' }
      - { series: 'holdfast_raft_is_leader{job="holdfast", instance="hf2"}', values: '0x60' }
      - { series: 'holdfast_raft_is_leader{job="relay", instance="web1"}', values: '0x60' }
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
      - { series: 'holdfast_raft_is_leader{job="relay", instance="web1"}', values: '0x60' }
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastDiskShort
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf2 }
            exp_annotations:
              summary: "hf2 refuses writes: 48MiB free"
              description: "The disk of its data directory has less than its reserve: cluster.min_free_space plus a snapshot. Another server leads, if one has room, and this one may fall behind. Enlarge the disk, remove other files or delete variables."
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
              description: "Below its reserve, cluster.min_free_space plus a snapshot, it refuses writes. Enlarge the disk of its data directory, remove other files or delete variables."

  - name: a restore is quiet, and data that stays large gives one alert
    interval: 30s
    input_series:
      - { series: 'holdfast_data_fill_ratio{job="holdfast", instance="hf1"}', values: '0.4x4 0.8x4 0.59x30 0.65x30' }
      - { series: 'holdfast_data_fill_ratio{job="holdfast", instance="hf2"}', values: '0.4x4 0.8x4 0.59x30 0.64x30' }
      - { series: 'holdfast_data_fill_ratio{job="relay", instance="web1"}', values: '0x72' }
    alert_rule_test:
      - { eval_time: 4m, alertname: HoldfastMemoryFills, exp_alerts: [] }
      - { eval_time: 20m, alertname: HoldfastMemoryFills, exp_alerts: [] }
      - eval_time: 32m
        alertname: HoldfastMemoryFills
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast }
            exp_annotations:
              summary: "the data of holdfast takes 65% of its room in memory"
              description: "From 72 % a restore of a snapshot may be refused, and at 100 % the data cannot grow. Give the servers more memory, or delete data: holdfast server health says how much memory."

  - name: a certificate with a day left, connections refused, elections, a panic
    interval: 30s
    input_series:
      - { series: 'up{job="holdfast", instance="hf1"}', values: '1x60' }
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

  - name: the servers go down one after the other
    interval: 30s
    input_series:
      - { series: 'up{job="holdfast", instance="hf1"}', values: '0x40' }
      - { series: 'up{job="holdfast", instance="hf2"}', values: '1x10 0x30' }
    alert_rule_test:
      - { eval_time: 5m, alertname: HoldfastClusterDown, exp_alerts: [] }
      - eval_time: 7m
        alertname: HoldfastClusterDown
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast }
            exp_annotations:
              summary: "no server of holdfast answers"
              description: "All servers are down, or Prometheus cannot find, reach or verify them. Look at its list of targets."

  - name: the job has no targets
    interval: 30s
    input_series: []
    alert_rule_test:
      - eval_time: 2m
        alertname: HoldfastClusterDown
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast }
            exp_annotations:
              summary: "no server of holdfast answers"
              description: "All servers are down, or Prometheus cannot find, reach or verify them. Look at its list of targets."

  - name: a member restarts, and later stays away through a change of leader
    interval: 30s
    input_series:
      - { series: 'holdfast_member_healthy{job="holdfast", instance="hf1", member="hf3"}', values: '1x2 0x4 1x12 0x5 stale' }
      - { series: 'holdfast_member_healthy{job="holdfast", instance="hf2", member="hf3"}', values: '_x27 0x30' }
    alert_rule_test:
      - { eval_time: 5m, alertname: HoldfastMemberUnhealthy, exp_alerts: [] }
      - { eval_time: 9m, alertname: HoldfastMemberUnhealthy, exp_alerts: [] }
      - eval_time: 16m
        alertname: HoldfastMemberUnhealthy
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, member: hf3 }
            exp_annotations:
              summary: "the leader of holdfast finds hf3 unhealthy"
              description: "It is down, cut off, behind or short of disk space, so the cluster tolerates one failure less: holdfast operator health."

  - name: a condition that passes
    interval: 30s
    input_series:
      - { series: 'holdfast_health_condition{job="holdfast", instance="hf1", condition="behind"}', values: '1x8 0x10' }
    alert_rule_test:
      - { eval_time: 4m, alertname: HoldfastDegraded, exp_alerts: [] }
      - { eval_time: 7m, alertname: HoldfastDegraded, exp_alerts: [] }

  - name: two leaders during a handover, and then for good
    interval: 30s
    input_series:
      - { series: 'holdfast_raft_is_leader{job="holdfast", instance="hf1"}', values: '1x40' }
      - { series: 'holdfast_raft_is_leader{job="holdfast", instance="hf2"}', values: '1x1 0x8 1x30' }
    alert_rule_test:
      - { eval_time: 3m, alertname: HoldfastTwoLeaders, exp_alerts: [] }
      - eval_time: 9m
        alertname: HoldfastTwoLeaders
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast }
            exp_annotations:
              summary: "2 servers of holdfast lead"
              description: "Either the job scrapes more than one cluster, or servers were founded twice."

  - name: a new server catches up with the term
    interval: 30s
    input_series:
      - { series: 'holdfast_raft_term{job="holdfast", instance="hf1"}', values: '40x40' }
      - { series: 'holdfast_raft_term{job="holdfast", instance="hf2"}', values: '0x10 40x30' }
    alert_rule_test:
      - { eval_time: 10m, alertname: HoldfastElections, exp_alerts: [] }

  - name: six elections
    interval: 30s
    input_series:
      - { series: 'holdfast_raft_term{job="holdfast", instance="hf1"}', values: '1x40 7x20' }
    alert_rule_test:
      - { eval_time: 19m, alertname: HoldfastElections, exp_alerts: [] }
      - eval_time: 25m
        alertname: HoldfastElections
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast }
            exp_annotations:
              summary: "6 elections in 15 minutes"
              description: "A slow disk, a network that comes and goes, or too little processor time: holdfast doctor tells."

  - name: a state that diverges
    interval: 30s
    input_series:
      - { series: 'holdfast_raft_diverged{job="holdfast", instance="hf1"}', values: '0x4 1x4' }
    alert_rule_test:
      - { eval_time: 1m, alertname: HoldfastDiverged, exp_alerts: [] }
      - eval_time: 3m
        alertname: HoldfastDiverged
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "the state of hf1 differs from the others'"
              description: "It serves nothing any more. Keep its data directory for a report, then give it an empty one: holdfast-health(7)."

  - name: a certificate of 24 hours is fresh
    interval: 30s
    input_series:
      - { series: 'holdfast_tls_certificate_start_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '0+0x60' }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '86400x60' }
    alert_rule_test:
      - { eval_time: 20m, alertname: HoldfastCertificateExpires, exp_alerts: [] }
      - { eval_time: 20m, alertname: HoldfastCertificateExpiresSoon, exp_alerts: [] }

  - name: a certificate of 24 hours has 6 hours left
    interval: 30s
    input_series:
      - { series: 'holdfast_tls_certificate_start_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '-64800+0x60' }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '21600x60' }
    alert_rule_test:
      - { eval_time: 20m, alertname: HoldfastCertificateExpires, exp_alerts: [] }

  - name: a certificate of 24 hours has 4 hours left
    interval: 30s
    input_series:
      - { series: 'holdfast_tls_certificate_start_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '-72000+0x60' }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '14400x60' }
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1, file: /a.pem }
            exp_annotations:
              summary: "/a.pem on hf1 ends in 3h 40m 0s"
              description: "In a cluster from holdfast init, the log says why it is not renewed. With your own CA, replace it and reload."
      - { eval_time: 20m, alertname: HoldfastCertificateExpiresSoon, exp_alerts: [] }

  - name: a certificate of 24 hours has one hour left
    interval: 30s
    input_series:
      - { series: 'holdfast_tls_certificate_start_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '-82800+0x60' }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '3600x60' }
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastCertificateExpiresSoon
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast, instance: hf1, file: /a.pem }
            exp_annotations:
              summary: "/a.pem on hf1 ends in 40m 0s"
              description: "Afterwards nobody who checks certificates can connect. See HoldfastCertificateExpires."

  - name: a certificate of a year has 15 days left
    interval: 30s
    input_series:
      - { series: 'holdfast_tls_certificate_start_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '-30240000+0x60' }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '1296000x60' }
    alert_rule_test:
      - { eval_time: 20m, alertname: HoldfastCertificateExpires, exp_alerts: [] }

  - name: a certificate of a year has 13 days left
    interval: 30s
    input_series:
      - { series: 'holdfast_tls_certificate_start_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '-30412800+0x60' }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '1123200x60' }
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1, file: /a.pem }
            exp_annotations:
              summary: "/a.pem on hf1 ends in 12d 23h 40m 0s"
              description: "In a cluster from holdfast init, the log says why it is not renewed. With your own CA, replace it and reload."
      - { eval_time: 20m, alertname: HoldfastCertificateExpiresSoon, exp_alerts: [] }

  - name: a certificate of a year has one day left
    interval: 30s
    input_series:
      - { series: 'holdfast_tls_certificate_start_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '-31449600+0x60' }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="hf1", file="/a.pem"}', values: '86400x60' }
    alert_rule_test:
      - eval_time: 20m
        alertname: HoldfastCertificateExpiresSoon
        exp_alerts:
          - exp_labels: { severity: critical, job: holdfast, instance: hf1, file: /a.pem }
            exp_annotations:
              summary: "/a.pem on hf1 ends in 23h 40m 0s"
              description: "Afterwards nobody who checks certificates can connect. See HoldfastCertificateExpires."

  - name: a revocation list falls due, and another server has none
    interval: 30s
    input_series:
      - { series: 'holdfast_tls_crl_next_update_timestamp_seconds{job="holdfast", instance="hf1"}', values: '900x60' }
      - { series: 'holdfast_tls_crl_next_update_timestamp_seconds{job="holdfast", instance="hf2"}', values: '0x60' }
    alert_rule_test:
      - { eval_time: 14m, alertname: HoldfastRevocationListOverdue, exp_alerts: [] }
      - eval_time: 28m
        alertname: HoldfastRevocationListOverdue
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "a revocation list on hf1 is overdue"
              description: "Certificates that were revoked since are still accepted. Replace tls.crl_file and reload."

  - name: a reload between a certificate and its key, and later a bad one
    interval: 30s
    input_series:
      - { series: 'holdfast_config_reload_failed{job="holdfast", instance="hf1"}', values: '1x1 0x22 1x40' }
    alert_rule_test:
      - { eval_time: 11m, alertname: HoldfastReloadFailed, exp_alerts: [] }
      - eval_time: 25m
        alertname: HoldfastReloadFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "hf1 refused its last reload"
              description: "The old settings and certificates are in force, but a restart would use the new ones. holdfastd -t names the fault."

  - name: one refusal, and later many
    interval: 30s
    input_series:
      - { series: 'holdfast_rpc_connections_rejected_total{job="holdfast", instance="hf1"}', values: '0x100' }
      - { series: 'holdfast_http_connections_rejected_total{job="holdfast", instance="hf1"}', values: '0x2 1x37 1+1x60' }
      - { series: 'holdfast_proxy_headers_rejected_total{job="holdfast", instance="hf1"}', values: '0x2 1x37 1+1x60' }
      - { series: 'holdfast_handler_overloads_total{job="holdfast", instance="hf1"}', values: '0x2 1x37 1+1x60' }
    alert_rule_test:
      - { eval_time: 12m, alertname: HoldfastConnectionsRefused, exp_alerts: [] }
      - eval_time: 35m
        alertname: HoldfastConnectionsRefused
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "hf1 refuses connections"
              description: "Somebody has more than limits.rpc_max_conns_per_client or http_max_conns_per_client. The log has key= and option=."
      - { eval_time: 12m, alertname: HoldfastProxyHeaders, exp_alerts: [] }
      - eval_time: 35m
        alertname: HoldfastProxyHeaders
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "hf1 refuses what comes from a balancer"
              description: "An address in listen.proxy_protocol_from does not begin with a PROXY header of version 2. The log has it."
      - { eval_time: 12m, alertname: HoldfastOverloaded, exp_alerts: [] }
      - eval_time: 35m
        alertname: HoldfastOverloaded
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "hf1 refuses calls: its handlers do not keep up"
              description: "More processors, or fewer large reads. holdfast_rpc_call_duration_seconds says which kind of call is slow."

  - name: single events
    interval: 30s
    input_series:
      - { series: 'holdfast_backup_failures_total{job="holdfast", instance="hf1"}', values: '0x20 1x20' }
      - { series: 'holdfast_backups_damaged{job="holdfast", instance="hf1"}', values: '0x20 1x20' }
      - { series: 'holdfast_handler_panics_total{job="holdfast", instance="hf1"}', values: '0x20 1x20' }
      - { series: 'holdfast_log_lines_lost{job="holdfast", instance="hf1"}', values: '3x40' }
      - { series: 'holdfast_audit_lines_lost{job="holdfast", instance="hf1"}', values: '0x20 1x20' }
      - { series: 'holdfast_forwarded_writes_unknown_total{job="holdfast", instance="hf1"}', values: '0x20 1x20' }
    alert_rule_test:
      - { eval_time: 9m, alertname: HoldfastBackupFails, exp_alerts: [] }
      - eval_time: 12m
        alertname: HoldfastBackupFails
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "hf1 cannot take a backup"
              description: "The log says why. It goes on trying."
      - { eval_time: 9m, alertname: HoldfastHandlerPanic, exp_alerts: [] }
      - eval_time: 12m
        alertname: HoldfastHandlerPanic
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "a handler of hf1 failed"
              description: "A fault of holdfast: the log has its place. The caller got an error, nobody else noticed. Please report it."
      - { eval_time: 9m, alertname: HoldfastLinesLost, exp_alerts: [] }
      - eval_time: 12m
        alertname: HoldfastLinesLost
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "hf1 loses lines of its log or audit log"
              description: "Standard error is not read, or the disk of the audit log is full or slow."
      - { eval_time: 9m, alertname: HoldfastWritesUnknown, exp_alerts: [] }
      - eval_time: 12m
        alertname: HoldfastWritesUnknown
        exp_alerts:
          - exp_labels: { severity: info, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "callers of hf1 were told that the outcome of a write is unknown"
              description: "A leader was lost at a bad moment. Clients with a session find out what became of it: holdfast-protocol(7)."
      - { eval_time: 9m, alertname: HoldfastBackupDamaged, exp_alerts: [] }
      - eval_time: 12m
        alertname: HoldfastBackupDamaged
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "1 backups of hf1 are damaged"
              description: "The log names them. Their disk may be failing; good ones are never removed for them."

  - name: backups are off, and then fail from the first
    interval: 30s
    input_series:
      - { series: 'holdfast_backups{job="holdfast", instance="hf1"}', values: '0x80' }
      - { series: 'holdfast_backups_taken_total{job="holdfast", instance="hf1"}', values: '0x80' }
      - { series: 'holdfast_backup_failures_total{job="holdfast", instance="hf1"}', values: '0x30 1x50' }
    alert_rule_test:
      - { eval_time: 14m, alertname: HoldfastBackupMissing, exp_alerts: [] }
      - eval_time: 30m
        alertname: HoldfastBackupMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast }
            exp_annotations:
              summary: "holdfast has no good backup"
              description: "The servers' logs say why: holdfast-backup(7)."

  - name: the newest backup grows old
    interval: 30s
    input_series:
      - { series: 'holdfast_backup_age_seconds{job="holdfast", instance="hf1"}', values: '172200+30x60' }
      - { series: 'holdfast_backup_age_seconds{job="holdfast", instance="hf2"}', values: '0x60' }
    alert_rule_test:
      - { eval_time: 9m, alertname: HoldfastBackupOld, exp_alerts: [] }
      - eval_time: 20m
        alertname: HoldfastBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast }
            exp_annotations:
              summary: "the newest backup of holdfast is 2d 0h 10m 0s old"
              description: "A server takes one each backup.every: holdfast-backup(7)."

  - name: a service loses one instance, and then the other
    interval: 30s
    input_series:
      - series: 'holdfast_service_listed_instances{job="holdfast", instance="hf1", namespace="shop", service="web"}'
        values: '1x20 0x20'
      - { series: 'holdfast_services_unavailable{job="holdfast", instance="hf1"}', values: '0x20 1x20' }
      - { series: 'holdfast_services_unavailable{job="without-token", instance="hf1"}', values: '0x20 1x20' }
    alert_rule_test:
      - { eval_time: 14m, alertname: HoldfastServiceDown, exp_alerts: [] }
      - eval_time: 17m
        alertname: HoldfastServiceDown
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, namespace: shop, service: web }
            exp_annotations:
              summary: "service web in namespace shop has no listed instance"
              description: "holdfast status names the service, and holdfast service info shows the reason for each instance."
          - exp_labels: { severity: warning, job: without-token }
            exp_annotations:
              summary: "a service has no listed instance"
              description: "holdfast status names the service, and holdfast service info shows the reason for each instance."

  - name: open files near the limit
    interval: 30s
    input_series:
      - { series: 'holdfast_process_open_fds{job="holdfast", instance="hf1"}', values: '190000x20 210000x20' }
    alert_rule_test:
      - { eval_time: 9m, alertname: HoldfastDescriptors, exp_alerts: [] }
      - eval_time: 18m
        alertname: HoldfastDescriptors
        exp_alerts:
          - exp_labels: { severity: warning, job: holdfast, instance: hf1 }
            exp_annotations:
              summary: "hf1 has 210000 open files"
              description: "LimitNOFILE of the packaged unit is 262144."

# Alerts for servers of holdfast. They take one scrape job for the servers of one region:
#
#   scrape_configs:
#     - job_name: holdfast
#       metrics_path: /v1/metrics
#       params: { format: [prometheus] }
#       scheme: https
#       tls_config:
#         ca_file: /etc/prometheus/holdfast-ca.pem
#         server_name: server.global.nomad
#       static_configs:
#         - targets: ["10.0.0.1:4646", "10.0.0.2:4646", "10.0.0.3:4646"]
#
# This fits a cluster from "holdfast init" in the region "global". Save its CA now, and after each "holdfast ca rotate":
#
#   holdfast ca show > /etc/prometheus/holdfast-ca.pem
#
# For servers in containers, scrape port 8500 with the metrics_path /v1/agent/metrics.
# For servers without tls.http, leave out scheme and tls_config.
# With another name of the job, change the rules that contain job="holdfast". Scrape relays in a job of their own.
# Metrics are in holdfast-metrics(7).
groups:
  - name: holdfast
    rules:
      - alert: HoldfastServerDown
        expr: up{job="holdfast"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "A cluster goes on while a majority is there. Look at systemctl status holdfastd on that machine."

      # The other rules need a server that reports metrics.
      - alert: HoldfastClusterDown
        expr: max by (job) (up{job="holdfast"}) == 0 or absent(up{job="holdfast"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "no server of {{ $labels.job }} answers"
          description: "All servers are down, or Prometheus cannot find, reach or verify them. Look at its list of targets."

      - alert: HoldfastMemberUnhealthy
        expr: min by (job, member) (holdfast_member_healthy) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the leader of {{ $labels.job }} finds {{ $labels.member }} unhealthy"
          description: "It is down, cut off, behind or short of disk space, so the cluster tolerates one failure less: holdfast operator health."

      - alert: HoldfastUnavailable
        expr: holdfast_health_condition == 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is unavailable: {{ $labels.condition }}"
          description: "Calls fail at this server. holdfast server health shows the cause and the remedy: holdfast-health(7)."

      - alert: HoldfastDegraded
        expr: holdfast_health_condition == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is degraded: {{ $labels.condition }}"
          description: "It still serves. holdfast server health shows the cause and the remedy: holdfast-health(7)."

      - alert: HoldfastNoLeader
        expr: sum by (job) (holdfast_raft_is_leader{job="holdfast"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "no server of {{ $labels.job }} leads"
          description: "Nothing can be written. See whether a majority of the servers is up and reaches each other: holdfast doctor."

      - alert: HoldfastTwoLeaders
        expr: sum by (job) (holdfast_raft_is_leader) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} servers of {{ $labels.job }} lead"
          description: "Either the job scrapes more than one cluster, or servers were founded twice."

      # The highest term counts, because that of a new or restarted server jumps when it catches up.
      - alert: HoldfastElections
        expr: delta((max by (job) (holdfast_raft_term > 0))[15m:30s]) > 4
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} elections in 15 minutes"
          description: "A slow disk, a network that comes and goes, or too little processor time: holdfast doctor tells."

      - alert: HoldfastDiverged
        expr: holdfast_raft_diverged == 1
        labels: { severity: critical }
        annotations:
          summary: "the state of {{ $labels.instance }} differs from the others'"
          description: "It serves nothing any more. Keep its data directory for a report, then give it an empty one: holdfast-health(7)."

      - alert: HoldfastNoWrites
        expr: holdfast_disk_writes_refused == 1 and on (job, instance) holdfast_raft_is_leader == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} leads {{ $labels.job }} and refuses writes"
          description: "The disks of too many servers are short of room. HoldfastDiskShort names them, and so does holdfast server health. Make room: writes are taken again by themselves."

      - alert: HoldfastDiskShort
        expr: holdfast_disk_free_bytes < 1.1 * holdfast_disk_min_free_bytes and on (job, instance) holdfast_disk_writes_refused == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses writes: {{ $value | humanize1024 }}B free"
          description: "The disk of its data directory has less than its reserve: cluster.min_free_space plus a snapshot. Another server leads, if one has room, and this one may fall behind. Enlarge the disk, remove other files or delete variables."

      - alert: HoldfastDiskFills
        expr: holdfast_disk_free_bytes < 2 * holdfast_disk_min_free_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B free"
          description: "Below its reserve, cluster.min_free_space plus a snapshot, it refuses writes. Enlarge the disk of its data directory, remove other files or delete variables."

      # The health notice memory_filling begins at the same point. A restore raises the ratio while it runs.
      - alert: HoldfastMemoryFills
        expr: max by (job) (holdfast_data_fill_ratio) >= 0.6
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the data of {{ $labels.job }} takes {{ $value | humanizePercentage }} of its room in memory"
          description: "From 72 % a restore of a snapshot may be refused, and at 100 % the data cannot grow. Give the servers more memory, or delete data: holdfast server health says how much memory."

      - alert: HoldfastFollowerBehind
        expr: max by (job) (holdfast_raft_applied_index) - on (job) group_right () holdfast_raft_applied_index > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
          description: "Its disk or its network does not keep up with what is written."

      # A short-lived certificate counts from the last fifth of its lifetime on, and is critical in the last twentieth.
      - alert: HoldfastCertificateExpires
        expr: >-
          holdfast_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          unless holdfast_tls_certificate_expiry_timestamp_seconds - time()
          > (holdfast_tls_certificate_expiry_timestamp_seconds - holdfast_tls_certificate_start_timestamp_seconds) / 5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "In a cluster from holdfast init, the log says why it is not renewed. With your own CA, replace it and reload."

      - alert: HoldfastCertificateExpiresSoon
        expr: >-
          holdfast_tls_certificate_expiry_timestamp_seconds - time() < 2 * 86400
          unless holdfast_tls_certificate_expiry_timestamp_seconds - time()
          > (holdfast_tls_certificate_expiry_timestamp_seconds - holdfast_tls_certificate_start_timestamp_seconds) / 20
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "Afterwards nobody who checks certificates can connect. See HoldfastCertificateExpires."

      - alert: HoldfastRevocationListOverdue
        expr: time() - (holdfast_tls_crl_next_update_timestamp_seconds > 0) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "a revocation list on {{ $labels.instance }} is overdue"
          description: "Certificates that were revoked since are still accepted. Replace tls.crl_file and reload."

      - alert: HoldfastReloadFailed
        expr: holdfast_config_reload_failed == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refused its last reload"
          description: "The old settings and certificates are in force, but a restart would use the new ones. holdfastd -t names the fault."

      - alert: HoldfastConnectionsRefused
        expr: >-
          rate(holdfast_rpc_connections_rejected_total[5m]) + rate(holdfast_http_connections_rejected_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses connections"
          description: "Somebody has more than limits.rpc_max_conns_per_client or http_max_conns_per_client. The log has key= and option=."

      - alert: HoldfastProxyHeaders
        expr: rate(holdfast_proxy_headers_rejected_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses what comes from a balancer"
          description: "An address in listen.proxy_protocol_from does not begin with a PROXY header of version 2. The log has it."

      - alert: HoldfastBackupFails
        expr: increase(holdfast_backup_failures_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot take a backup"
          description: "The log says why. It goes on trying."

      - alert: HoldfastBackupDamaged
        expr: holdfast_backups_damaged > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} backups of {{ $labels.instance }} are damaged"
          description: "The log names them. Their disk may be failing; good ones are never removed for them."

      # Only for those who have set backup.every: there is no backup at all.
      - alert: HoldfastBackupMissing
        expr: sum by (job) (holdfast_backups) == 0 and sum by (job) (holdfast_backups_taken_total + holdfast_backup_failures_total) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has no good backup"
          description: "The servers' logs say why: holdfast-backup(7)."

      # For backup.every of a day; with another one, change the number.
      - alert: HoldfastBackupOld
        expr: max by (job) (holdfast_backup_age_seconds) > 2 * 86400
        labels: { severity: warning }
        annotations:
          summary: "the newest backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          description: "A server takes one each backup.every: holdfast-backup(7)."

      - alert: HoldfastOverloaded
        expr: rate(holdfast_handler_overloads_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses calls: its handlers do not keep up"
          description: "More processors, or fewer large reads. holdfast_rpc_call_duration_seconds says which kind of call is slow."

      - alert: HoldfastHandlerPanic
        expr: increase(holdfast_handler_panics_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "a handler of {{ $labels.instance }} failed"
          description: "A fault of holdfast: the log has its place. The caller got an error, nobody else noticed. Please report it."

      - alert: HoldfastLinesLost
        expr: delta(holdfast_log_lines_lost[15m]) + delta(holdfast_audit_lines_lost[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} loses lines of its log or audit log"
          description: "Standard error is not read, or the disk of the audit log is full or slow."

      - alert: HoldfastNodesLost
        expr: >-
          sum by (job) (increase(holdfast_heartbeats_missed_total[5m]))
          > clamp_min(0.1 * max by (job) (holdfast_nodes), 2.5)
        labels: { severity: critical }
        annotations:
          summary: "more than a tenth of the nodes, and more than two, went down within 5 minutes"
          description: "A network between them and the servers, or servers that are overloaded."

      - alert: HoldfastServiceDown
        # The second part covers the services whose names the scraper's token may not see.
        expr: >-
          max by (job, namespace, service) (holdfast_service_listed_instances) == 0
          or max by (job) (holdfast_services_unavailable) > (
            count by (job) (max by (job, namespace, service) (holdfast_service_listed_instances) == 0)
            or 0 * max by (job) (holdfast_services_unavailable))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ if $labels.service }}service {{ $labels.service }} in namespace {{ $labels.namespace }}{{ else }}a service{{ end }} has no listed instance"
          description: "holdfast status names the service, and holdfast service info shows the reason for each instance."

      - alert: HoldfastWritesUnknown
        expr: increase(holdfast_forwarded_writes_unknown_total[15m]) > 0
        labels: { severity: info }
        annotations:
          summary: "callers of {{ $labels.instance }} were told that the outcome of a write is unknown"
          description: "A leader was lost at a bad moment. Clients with a session find out what became of it: holdfast-protocol(7)."

      - alert: HoldfastDescriptors
        expr: holdfast_process_open_fds > 200000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} open files"
          description: "LimitNOFILE of the packaged unit is 262144."

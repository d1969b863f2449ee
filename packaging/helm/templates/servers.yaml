{{- $labels := include "holdfast.labels" (list . "server") }}
{{- if not (has (int .Values.replicas) (list 3 5)) }}{{ fail "replicas must be 3 or 5" }}{{ end -}}
# Any service account may read the keys that verify the logins of pods. This one may do nothing else.
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ .Release.Name }}, labels: {{ $labels }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ .Release.Name }}, labels: {{ $labels }}}
spec: {maxUnavailable: 1, selector: {matchLabels: {{ $labels }}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ .Release.Name }}, labels: {{ $labels }}}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-servers
  # No server is ready before a majority runs.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      {{- include "holdfast.pod" . | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ $labels }}}}}
            - {weight: 50, podAffinityTerm: {topologyKey: topology.kubernetes.io/zone, labelSelector: {matchLabels: {{ $labels }}}}}
      containers:
        - {{- include "holdfast.member" . | nindent 10 }}
            # For the commands of "kubectl exec".
            - {name: HOLDFAST_TOKEN, valueFrom: {secretKeyRef: {name: {{ include "holdfast.tokens" . }}, key: admin}}}
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /tokens/admin}
          args:
            {{- include "holdfast.args" . | nindent 12 }}
            - -server
            # Three are a majority of five too. So scaling restarts no pod, and the leader removes those that have gone.
            - -bootstrap-expect=3
            - -ui
            - --set=acl.initial_token_file=/tokens/admin
            - --set=dns.token_file=/tokens/dns
            - --set=backup.dir=/backups/holdfast
            - --set=backup.every={{ .Values.backup.every }}
            - --set=backup.keep={{ .Values.backup.keep }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /consul/data}
            - {name: backups, mountPath: /backups}
            - {name: tls, mountPath: /tls}
            - {name: tokens, mountPath: /tokens}
      volumes:
        - {name: tls, secret: {secretName: {{ include "holdfast.serverTLS" . }}, defaultMode: 0440}}
        - {name: tokens, secret: {secretName: {{ include "holdfast.tokens" . }}, defaultMode: 0440}}
  volumeClaimTemplates:
    {{- range list "data" "backups" }}
    - metadata: {name: {{ . }}}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ get $.Values.storage . }}}}
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
    {{- end }}

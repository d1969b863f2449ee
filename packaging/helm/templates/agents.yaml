{{- if .Values.agent.enabled }}
{{- $labels := include "holdfast.labels" (list . "agent") -}}
# A pod that calls this Service reaches the agent on its own node.
apiVersion: v1
kind: Service
metadata: {name: {{ .Release.Name }}-agent, labels: {{ $labels }}}
spec:
  selector: {{ $labels }}
  internalTrafficPolicy: Local
  ports: [{name: https, port: 8501}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: {{ .Release.Name }}-agent, labels: {{ $labels }}}
spec:
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      {{- include "holdfast.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - {{- include "holdfast.member" . | nindent 10 }}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          args:
            {{- include "holdfast.args" . | nindent 12 }}
            - -node=$(NODE)
            - -dns-port=-1
          resources: {{ toJson .Values.agent.resources }}
          volumeMounts: [{name: data, mountPath: /consul/data}, {name: tls, mountPath: /tls}]
      volumes:
        - {name: data, emptyDir: {}}
        - {name: tls, secret: {secretName: {{ include "holdfast.agentTLS" . }}, defaultMode: 0440}}
{{- end }}

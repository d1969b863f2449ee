{{/* The labels of a component. Takes the root and the component's name. */}}
{{- define "holdfast.labels" -}}
{app.kubernetes.io/name: holdfast, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}, app.kubernetes.io/component: {{ last . }}}
{{- end }}

{{- define "holdfast.tokens" }}{{ .Values.tokensSecret | default (print .Release.Name "-tokens") }}{{ end }}
{{- define "holdfast.serverTLS" }}{{ .Values.tls.serverSecret | default (print .Release.Name "-server-tls") }}{{ end }}
{{- define "holdfast.agentTLS" }}{{ .Values.tls.agentSecret | default (print .Release.Name "-agent-tls") }}{{ end }}

{{/* The fields that all pods share. */}}
{{- define "holdfast.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 100
  runAsGroup: 1000
  fsGroup: 1000
  # Otherwise each start would open the key ring's files to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "holdfast.container" -}}
name: holdfast
image: {{ required "set image to the name of holdfast's image, as in --set image=REGISTRY/holdfast:TAG" .Values.image | quote }}
securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
{{- end }}

{{/* The fields that servers and agents share. It ends within the list of variables. */}}
{{- define "holdfast.member" -}}
{{ include "holdfast.container" . }}
readinessProbe: {httpGet: {path: /readyz, port: 8501, scheme: HTTPS}, periodSeconds: 2, timeoutSeconds: 5}
# A large state takes minutes to load.
startupProbe: {httpGet: {path: /livez, port: 8501, scheme: HTTPS}, periodSeconds: 2, failureThreshold: 900}
livenessProbe: {httpGet: {path: /livez, port: 8501, scheme: HTTPS}, timeoutSeconds: 5, failureThreshold: 6}
# The Services stop sending new connections meanwhile.
lifecycle: {preStop: {sleep: {seconds: 3}}}
env:
  - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
  - {name: CONSUL_HTTP_ADDR, value: "https://localhost:8501"}
  - {name: CONSUL_CACERT, value: /tls/ca.crt}
{{- end }}

{{/* The arguments that servers and agents share. */}}
{{- define "holdfast.args" -}}
- agent
- -datacenter={{ required "datacenter must not be empty" .Values.datacenter }}
- -advertise=$(POD_IP)
- -client=0.0.0.0
- -retry-join={{ .Release.Name }}-servers.{{ .Release.Namespace }}.svc
- -http-port=-1
- -https-port=8501
- -hcl=acl { enabled = true default_policy = "deny" }
- -hcl=tls { defaults { ca_file = "/tls/ca.crt" cert_file = "/tls/tls.crt" key_file = "/tls/tls.key" } }
- -hcl=tls { internal_rpc { verify_incoming = true verify_server_hostname = true } }
{{- end }}

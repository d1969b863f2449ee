{{- /* Each Secret is made once, and then read back. Like the volumes, it outlasts "helm uninstall". */}}
{{- define "holdfast.secret" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  annotations: {helm.sh/resource-policy: keep, holdfast/made-for: {{ .stamp | default "" | quote }}}
data: {{ toJson .data }}
{{- end }}

{{- $release := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- if not .Values.tokensSecret }}
  {{- $name := include "holdfast.tokens" . }}
  {{- $new := dict "admin" (uuidv4 | b64enc) "dns" (uuidv4 | b64enc) }}
  {{- include "holdfast.secret" (dict "name" $name "data" ((lookup "v1" "Secret" $namespace $name).data | default $new)) }}
{{- end }}

{{- if and .Values.agent.enabled (ne (empty .Values.tls.serverSecret) (empty .Values.tls.agentSecret)) }}
  {{- fail "set both tls.serverSecret and tls.agentSecret, or neither: servers and agents need the same CA" }}
{{- end }}
{{- if not .Values.tls.serverSecret }}
  {{- $pair := (lookup "v1" "Secret" $namespace (print $release "-ca")).data }}
  {{- if not $pair }}
    {{- $new := genCA (print "holdfast CA of " $release) 7300 }}
    {{- $pair = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
  {{- end }}
  {{- include "holdfast.secret" (dict "name" (print $release "-ca") "data" $pair) }}
  {{- $ca := buildCustomCert (get $pair "tls.crt") (get $pair "tls.key") }}

  {{- range $role := ternary (list "server" "agent") (list "server") .Values.agent.enabled }}
    {{- $isServer := eq $role "server" }}
    {{- $service := ternary $release (print $release "-agent") $isServer }}
    {{- $own := printf "%s.%s.consul" (ternary "server" "client" $isServer) (lower $.Values.datacenter) }}
    {{- $names := list $own "localhost" $service }}
    {{- range list "" ".svc" ".svc.cluster.local" }}{{ $names = append $names (print $service "." $namespace .) }}{{ end }}
    {{- $ips := list "127.0.0.1" }}
    {{- range ternary ($.Values.tls.extraNames | default list) list $isServer }}
      {{- if regexMatch "^[0-9.]+$|:" . }}{{ $ips = append $ips . }}{{ else }}{{ $names = append $names . }}{{ end }}
    {{- end }}
    {{- $name := print $release "-" $role "-tls" }}
    {{- $stamp := list $names $ips $ca.Cert (toString $.Values.tls.renewal) | toJson | sha256sum }}
    {{- $old := lookup "v1" "Secret" $namespace $name }}
    {{- $data := $old.data }}
    {{- if ne $stamp (dig "metadata" "annotations" "holdfast/made-for" "" $old) }}
      {{- $new := genSignedCert $own $ips $names 365 $ca }}
      {{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
    {{- end }}
    {{- include "holdfast.secret" (dict "name" $name "stamp" $stamp "data" $data) }}
  {{- end }}
{{- end }}

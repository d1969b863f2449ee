# Creates the token of DNS, which may only read services and nodes, unless it exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-dns-token
  annotations: {helm.sh/hook: "post-install,post-upgrade", helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec:
  backoffLimit: 2
  template:
    metadata: {labels: {{ include "holdfast.labels" (list . "dns-token") }}}
    spec:
      {{- include "holdfast.pod" . | nindent 6 }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - {{- include "holdfast.container" . | nindent 10 }}
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {memory: 64Mi}}
          command:
            - sh
            - -euc
            - |
              # The answer has a secret, so it is not shown.
              call() {
                  as=$1 path=$2
                  shift 2
                  curl --silent --show-error --fail --output /dev/null --max-time 10 --cacert /tls/ca.crt "$@" \
                      --header "X-Consul-Token: $(cat "/tokens/$as")" \
                      "https://{{ .Release.Name }}.{{ .Release.Namespace }}.svc:8501/v1/acl/$path"
              }
              token='{"Description": "DNS", "SecretID": "'$(cat /tokens/dns)'", "TemplatedPolicies": [{"TemplateName": "builtin/dns"}]}'
              for _ in $(seq 100); do
                  if call dns token/self || call admin token --request PUT --data "$token"; then exit 0; fi
                  sleep 2
              done
              exit 1
          volumeMounts: [{name: tls, mountPath: /tls}, {name: tokens, mountPath: /tokens}]
      volumes:
        - {name: tls, secret: {secretName: {{ include "holdfast.serverTLS" . }}, items: [{key: ca.crt, path: ca.crt}]}}
        - {name: tokens, secret: {secretName: {{ include "holdfast.tokens" . }}, defaultMode: 0440}}

{{- $labels := include "holdfast.labels" (list . "server") -}}
# The name under which servers and agents find the servers, also before these are ready.
apiVersion: v1
kind: Service
metadata: {name: {{ .Release.Name }}-servers, labels: {{ $labels }}}
spec:
  selector: {{ $labels }}
  clusterIP: None
  publishNotReadyAddresses: true
  ports: [{name: rpc, port: 8300}]
---
apiVersion: v1
kind: Service
metadata: {name: {{ .Release.Name }}, labels: {{ $labels }}}
spec:
  selector: {{ $labels }}
  ports: [{name: https, port: 8501}]
---
apiVersion: v1
kind: Service
metadata: {name: {{ .Release.Name }}-dns, labels: {{ $labels }}}
spec:
  selector: {{ $labels }}
  ports:
    - {name: dns, port: 53, targetPort: 8600, protocol: UDP}
    - {name: dns-tcp, port: 53, targetPort: 8600, protocol: TCP}

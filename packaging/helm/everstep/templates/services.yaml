# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "everstep.labels" . | nindent 4 }}
spec:
  selector: {{- include "everstep.labels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 7233, targetPort: api }
    - { name: http, port: 7243, targetPort: http }
    - { name: web, port: 8233, targetPort: web }
---
# Names of the nodes. They reach each other before they are ready, and while they wait to stop.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "everstep.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "everstep.labels" . | nindent 4 }}
  ports:
    - { name: peer, port: 7234, targetPort: peer }
    - { name: metrics, port: 9233, targetPort: metrics }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "everstep.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "everstep.labels" . | nindent 6 }}

{{- /* Creates or restores the cluster, once. It is no hook, because with --wait those run only after the nodes are ready. */}}
{{- define "everstep.initPod" -}}
metadata:
  # The Services and the PodDisruptionBudget must not select this pod.
  labels:
    app.kubernetes.io/name: everstep-init
    app.kubernetes.io/instance: {{ .Release.Name }}
    {{- with .Values.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  restartPolicy: Never
  {{- include "everstep.pod" . | nindent 2 }}
  containers:
    - name: init
      {{- include "everstep.container" . | nindent 6 }}
      args:
        - init
        - --config=/etc/everstep/nodes/{{ .Release.Name }}-0.toml
        - --timeout=1h
        {{- include "everstep.restore" . | nindent 8 }}
      env:
        # A later pod of this Job recognises what an earlier one has restored.
        - name: EVERSTEP_INIT_REQUEST_ID
          valueFrom: { fieldRef: { fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']" } }
      resources: { requests: { cpu: 10m, memory: 32Mi }, limits: { memory: 256Mi } }
      volumeMounts: {{- include "everstep.mounts" . | nindent 8 }}
  volumes: {{- include "everstep.volumes" . | nindent 4 }}
{{- end }}

{{- if include "everstep.initializes" . }}
{{- $pod := include "everstep.initPod" . }}
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed or run again, so each attempt has its own name.
  name: {{ .Release.Name | trunc 48 }}-init-{{ print $pod .Release.Revision | sha256sum | trunc 8 }}
  labels:
    app.kubernetes.io/name: everstep-init
    app.kubernetes.io/instance: {{ .Release.Name }}
spec:
  backoffLimit: 2
  template: {{- $pod | nindent 4 }}
{{- end }}

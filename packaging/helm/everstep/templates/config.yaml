{{- /* Pods of the previous version read these files too, if they restart during a rollout. */}}
{{- $name := .Release.Name }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "everstep.labels" . | nindent 4 }}
  annotations:
    checksum/restore: {{ include "everstep.restore" . | sha256sum }}
    locations: {{ include "everstep.locations" . | quote }}
data:
{{- range $index := until (int .Values.nodes) }}
  {{ $name }}-{{ $index }}.toml: |
    cluster_id = {{ $.Values.clusterId | quote }}
    node_id = {{ add1 $index }}
    {{- with $.Values.locations }}
    location = {{ index . $index | quote }}
    {{- end }}
    data_dir = "/var/lib/everstep/data"
    advertise = {{ include "everstep.peer" (dict "name" $name "index" $index) | quote }}
    join = [
      {{- range $peer := until (int $.Values.nodes) }}
      {{ include "everstep.peer" (dict "name" $name "index" $peer) | quote }},
      {{- end }}
    ]
    {{- include "everstep.settings" $ | nindent 4 }}
{{- end }}

{{/* Values that an earlier chart has lacked are absent after `helm upgrade --reuse-values`, so the templates repeat their defaults. */}}

{{- define "everstep.labels" -}}
app.kubernetes.io/name: everstep
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "everstep.peer" -}}
{{ .name }}-{{ .index }}.{{ .name }}-nodes:7234
{{- end }}

{{- define "everstep.listen" -}}
{{ ternary "[::]" "0.0.0.0" (.Values.ipv6 | default false) }}
{{- end }}

{{- define "everstep.locations" -}}
{{ range .Values.locations }}{{ . }},{{ end }}
{{- end }}

{{/* The tables of the configuration, which are the same for all nodes. */}}
{{- define "everstep.settings" -}}
{{- $listen := include "everstep.listen" . -}}
{{- with .Values.config }}
{{- . }}
{{ end -}}
[listen]
api = "{{ $listen }}:7233"
peer = "{{ $listen }}:7234"
http = "{{ $listen }}:7243"
web = "{{ $listen }}:8233"
metrics = "{{ $listen }}:9233"
{{- if .Values.tls.secret }}
[tls]
certificate = "/etc/everstep/tls/tls.crt"
key = "/etc/everstep/tls/tls.key"
ca = "/etc/everstep/tls/ca.crt"
client_certificates = {{ .Values.tls.clientCertificates }}
[peer_tls]
certificate = "/etc/everstep/tls/tls.crt"
key = "/etc/everstep/tls/tls.key"
ca = "/etc/everstep/tls/ca.crt"
{{- end }}
{{- end }}

{{/* What the pods of the nodes and of the init Job have in common. */}}
{{- define "everstep.pod" -}}
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ . | quote }}
{{- end }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "everstep.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
{{- end }}

{{- define "everstep.volumes" -}}
- { name: config, configMap: { name: {{ .Release.Name }} } }
{{- if .Values.tls.secret }}
- { name: tls, secret: { secretName: {{ .Values.tls.secret }}, defaultMode: 0440 } }
{{- end }}
{{- end }}

{{- define "everstep.mounts" -}}
- { name: config, mountPath: /etc/everstep/nodes }
{{- if .Values.tls.secret }}
- { name: tls, mountPath: /etc/everstep/tls }
{{- end }}
{{- end }}

{{/* The flags of `everstep init` for a restore, as items of a list. Empty without `restore.storage`. */}}
{{- define "everstep.restore" -}}
{{- $restore := .Values.restore | default dict }}
{{- with $restore.storage }}
- {{ printf "--restore=%s" . | quote }}
{{- with $restore.to }}
- {{ printf "--to=%s" . | quote }}
{{- end }}
{{- with $restore.cluster }}
- {{ printf "--cluster=%s" . | quote }}
{{- end }}
{{- if $restore.continueArchive }}
- --continue-archive
{{- end }}
{{- if $restore.frozen }}
- --frozen
{{- end }}
{{- if $restore.standby }}
- --standby
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if this revision has the init Job: at the installation, and at upgrades until such a Job has succeeded. */}}
{{- define "everstep.initializes" -}}
{{- if ne (toString .Values.init) "false" }}
{{- if .Release.IsInstall }}yes{{ else }}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $ours := and (eq (get $labels "app.kubernetes.io/name") "everstep-init") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- if and $ours (not (dig "status" "succeeded" 0 .)) }}yes{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if the pod with this index exists and is ready. */}}
{{- define "everstep.isReady" -}}
{{- $pod := lookup "v1" "Pod" .release.Namespace (printf "%s-%d" .release.Name .index) }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") }}yes{{ end }}
{{- end }}
{{- end }}

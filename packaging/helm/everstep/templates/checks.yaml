{{- /* Refuses changes that would cost a quorum, or that would seem to work and do nothing. Creates no object. */}}
{{- $name := .Release.Name }}
{{- if regexMatch "^v?0\\.[12]\\.[0-9]+$" (.Values.image.tag | default "") }}
{{- fail "image.tag: this chart needs Everstep 0.3.0 or later; `helm rollback` returns to an earlier version" }}
{{- end }}

{{- /* The nodes refuse open ports too, but only after a rollout has begun. `helm template` alone knows no kinds, and deploys nothing. */}}
{{- if and (not .Values.insecure) (.Capabilities.APIVersions.Has "apps/v1/StatefulSet") }}
{{- $config := .Values.config | default "" }}
{{- if and (not .Values.tls.secret) (not (contains "peer_tls" $config)) }}
{{- fail "tls.secret: without certificates, every pod could use and administer this cluster. Name a secret, or set insecure=true" }}
{{- end }}
{{- if and (not .Values.tls.clientCertificates) (not (contains "required" $config)) }}
{{- fail "tls.clientCertificates: without them, every pod could use this cluster. Add `[auth] required = true` to config, or set insecure=true" }}
{{- end }}
{{- end }}

{{- if and .Values.locations (lt (len .Values.locations) (int .Values.nodes)) }}
{{- fail "locations: must name one for each pod" }}
{{- end }}

{{- $restore := .Values.restore | default dict }}
{{- if and (not $restore.storage) (or $restore.to $restore.cluster $restore.frozen $restore.standby) }}
{{- fail "restore.storage: required with the other values of restore" }}
{{- end }}
{{- if and $restore.standby (or $restore.to $restore.frozen) }}
{{- fail "restore.standby: cannot be combined with restore.to or restore.frozen" }}
{{- end }}
{{- if and $restore.storage (ne (toString .Values.init) "false") (not (include "everstep.initializes" .)) }}
{{- $before := dig "metadata" "annotations" "checksum/restore" "" (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- if ne $before (include "everstep.restore" . | sha256sum) }}
{{- fail "restore: only `helm install` with init=true restores a backup; an existing cluster keeps its data" }}
{{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range $index := until (int .spec.replicas) }}
{{- $ready := include "everstep.isReady" (dict "release" $.Release "index" $index) }}
{{- if and $ready (ge $index (int $.Values.nodes)) }}
{{- fail (printf "nodes: %s-%d is still a member: remove its node with `everstep cluster remove` first" $name $index) }}
{{- end }}
{{- end }}
{{- end }}

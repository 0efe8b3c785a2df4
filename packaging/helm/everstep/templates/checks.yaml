{{- /* Refuses changes that would cost a quorum, or that would seem to work and do nothing. Creates no object. */}}
{{- $name := .Release.Name }}
{{- if regexMatch "^v?0\\.[12]\\.[0-9]+$" (.Values.image.tag | default "") }}
{{- fail "image.tag: this chart needs Everstep 0.3.0 or later; `helm rollback` returns to an earlier version" }}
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
{{- $waitsForQuorum := has "--managed" (first .spec.template.spec.containers).args }}
{{- range $index := until (int .spec.replicas) }}
{{- $ready := include "everstep.isReady" (dict "release" $.Release "index" $index) }}
{{- if and $ready (ge $index (int $.Values.nodes)) }}
{{- fail (printf "nodes: %s-%d is still a member: remove its node with `everstep cluster remove` first" $name $index) }}
{{- end }}
{{- if and (not $ready) (not $waitsForQuorum) (not $.Values.upgradeWithUnreadyPods) }}
{{- fail (printf "%s-%d is not ready, and pods of 0.2.0 stop even if that costs the quorum: bring it back, or accept a pause with upgradeWithUnreadyPods=true" $name $index) }}
{{- end }}
{{- end }}
{{- end }}

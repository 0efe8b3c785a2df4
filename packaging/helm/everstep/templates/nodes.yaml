{{- $plainMetrics := and .Values.tls.secret (not .Values.tls.metrics) }}
{{- $quorumWait := dig "quorumWaitSeconds" 86400 .Values.AsMap | int }}
{{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/port" (ternary "9234" "9233" (not (empty $plainMetrics))) }}
{{- if and .Values.tls.secret .Values.tls.metrics }}
{{- $_ := set $annotations "prometheus.io/scheme" "https" }}
{{- end }}
{{- /* Without the list of nodes, so that a change of their number restarts no pod. */}}
{{- $_ := set $annotations "checksum/config" (print .Values.clusterId (include "everstep.settings" .) | sha256sum) }}
{{- /* Likewise, only another location of an existing pod restarts them. */}}
{{- $locations := include "everstep.locations" . }}
{{- $before := dig "metadata" "annotations" "locations" "" (lookup "v1" "ConfigMap" .Release.Namespace .Release.Name) }}
{{- if and $before $locations (or (hasPrefix $before $locations) (hasPrefix $locations $before)) }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $locations = dig "spec" "template" "metadata" "annotations" "locations" $locations $running }}
{{- end }}
{{- $_ := set $annotations "locations" $locations }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "everstep.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.nodes }}
  # A node is ready only with a majority of the others. Updates still go one by one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "everstep.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "everstep.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations: {{- mergeOverwrite $annotations (.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      # A rollout does not wait for a dead pod, so a node that is told to stop serves until the others have a quorum without it.
      terminationGracePeriodSeconds: {{ add $quorumWait 30 }}
      {{- include "everstep.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "everstep.labels" . | nindent 20 }}
      topologySpreadConstraints:
        {{- /* The scheduler ignores a machine that lacks the label of any constraint, and many have no region. */}}
        {{- range append (.Values.requireSpread | default list) "zone" | uniq }}
        - topologyKey: topology.kubernetes.io/{{ . }}
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (has . ($.Values.requireSpread | default list)) }}
          labelSelector:
            matchLabels: {{- include "everstep.labels" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: everstep
          {{- include "everstep.container" . | nindent 10 }}
          args:
            - server
            - --config=/etc/everstep/nodes/$(POD_NAME).toml
            - --managed
            - --quorum-wait={{ $quorumWait }}s
            - --probe={{ include "everstep.listen" . }}:9234
            {{- if $plainMetrics }}
            - --probe-metrics
            {{- end }}
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            # Kubernetes 1.35 and later copy these labels from the machine to the pod.
            - { name: EVERSTEP_REGION, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/region']" } } }
            - { name: EVERSTEP_ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            {{- if .Values.tls.secret }}
            # For the commands that an operator runs in the pod.
            - { name: EVERSTEP_TLS_CA, value: /etc/everstep/tls/ca.crt }
            - { name: EVERSTEP_TLS_CERT, value: /etc/everstep/tls/tls.crt }
            - { name: EVERSTEP_TLS_KEY, value: /etc/everstep/tls/tls.key }
            {{- end }}
            {{- if .Values.insecure }}
            - { name: EVERSTEP_INSECURE, value: "true" }
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - { name: api, containerPort: 7233 }
            - { name: peer, containerPort: 7234 }
            - { name: http, containerPort: 7243 }
            - { name: web, containerPort: 8233 }
            - { name: metrics, containerPort: 9233 }
            - { name: probe, containerPort: 9234 }
          # There is no liveness probe: a restart does not help a node that waits for others.
          readinessProbe:
            httpGet: { path: /ready, port: probe }
            periodSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/everstep }
            {{- include "everstep.mounts" . | nindent 12 }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- include "everstep.volumes" . | nindent 8 }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }

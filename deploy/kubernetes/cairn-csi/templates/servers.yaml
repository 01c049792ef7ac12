{{- define "serverRules" }}
- {apiGroups: [""], resources: [secrets], resourceNames: [cairn-admin, {{ .Values.secretName | quote }}], verbs: [get, patch]}
- {apiGroups: [""], resources: [secrets], verbs: [create]}
{{- end }}

{{- if .Values.servers.nodes }}
{{- if eq .Release.Namespace "kube-system" }}
{{- fail "servers.nodes: the servers may create Secrets, so they need a namespace of their own; use --namespace cairn --create-namespace" }}
{{- end }}
{{- include "account" (list . "cairn-server" (include "readNodes" .) (include "serverRules" .)) }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: cairn-server, namespace: {{ .Release.Namespace }}}
spec:
  # Kubernetes cannot know when the replicas of a restarted server have caught up.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: cairn-server}
  template:
    metadata:
      labels: {app.kubernetes.io/name: cairn-server}
    spec:
      serviceAccountName: cairn-server
      priorityClassName: system-node-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      tolerations: [{operator: Exists}]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              {{- range .Values.servers.nodes }}
              - matchFields: [{key: metadata.name, operator: In, values: [{{ quote . }}]}]
              {{- end }}
      hostNetwork: true
      # A server hands its volumes over, and then flushes them. This is also the default of systemd.
      terminationGracePeriodSeconds: 90
      containers:
        - name: cairn
          {{- include "image" . | nindent 10 }}
          args:
            - csi
            - server
            - --name=$(NODE_NAME)
            - --address=$(NODE_IP)
            - --dir={{ .Values.servers.dir }}
            - --founder={{ first .Values.servers.nodes }}
            - --client-secret={{ .Values.secretName }}
            - {{ printf "--extra-config=%s" .Values.servers.config | quote }}
          env:
            {{- include "nodeEnv" . | nindent 12 }}
            - {name: CAIRN_CONFIG, value: /etc/cairn/config.toml}
          terminationMessagePolicy: FallbackToLogsOnError
          readinessProbe:
            httpGet: {scheme: HTTPS, port: 7452, path: /healthz}
            periodSeconds: 3
          resources: {{ toJson .Values.servers.resources }}
          volumeMounts:
            - {name: data, mountPath: {{ .Values.servers.dir | quote }}}
            - {name: admin, mountPath: /etc/cairn, readOnly: true}
      volumes:
        - {name: data, hostPath: {path: {{ .Values.servers.dir | quote }}, type: DirectoryOrCreate}}
        - {name: admin, secret: {secretName: cairn-admin, optional: true}}
{{- end }}

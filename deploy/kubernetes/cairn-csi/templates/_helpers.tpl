{{- define "driver" }}csi.cairn-storage.github.io{{ end }}

{{- define "hasSnapshots" }}{{ if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}yes{{ end }}{{ end }}

{{- /* The API of group snapshots, if the cluster has it. */}}
{{- define "groupSnapshotAPI" }}
{{- if .Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1" }}groupsnapshot.storage.k8s.io/v1{{ end }}
{{- end }}

{{- define "image" -}}
image: {{ .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
{{- end }}

{{- define "unprivileged" -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{- /* Takes a list of the chart's context and a sidecar's name. */}}
{{- define "sidecar" -}}
{{- $values := (first .).Values }}{{ $name := last . -}}
- name: {{ $name }}
  {{- if $values.sidecars.repository }}
  image: "{{ $values.sidecars.repository }}/{{ $name }}:{{ get $values.sidecars.versions $name }}"
  {{- else }}
  {{- include "image" (first .) | nindent 2 }}
  {{- end }}
  command: [/{{ $name }}, --csi-address=/csi/csi.sock]
  {{- include "unprivileged" . | nindent 2 }}
{{- end }}

{{- /* A sidecar of the controller, up to its own arguments. It waits longer than the plugin works on a call. */}}
{{- define "controllerSidecar" -}}
{{ include "sidecar" . }}
  volumeMounts: [{name: socket, mountPath: /csi}]
  args:
    - --leader-election
    - --timeout=60s
    - --retry-interval-max=30s
    - --kube-api-qps=50
    - --kube-api-burst=100
{{- end }}

{{- define "nodeEnv" -}}
- {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
- {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
{{- end }}

{{- /* Takes a list of the chart's context, a name, and the rules for the cluster and for the namespace. */}}
{{- define "account" -}}
{{- $namespace := (first .).Release.Namespace }}{{ $name := index . 1 -}}
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ $name }}, namespace: {{ $namespace }}}
{{- range $kind, $rules := dict "ClusterRole" (index . 2) "Role" (index . 3) }}
{{- if $rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata: {name: {{ $name }}{{ if eq $kind "Role" }}, namespace: {{ $namespace }}{{ end }}}
rules:
{{- $rules | trim | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata: {name: {{ $name }}{{ if eq $kind "Role" }}, namespace: {{ $namespace }}{{ end }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ $namespace }}}]
{{- end }}
{{- end }}
{{- end }}

{{- define "readNodes" }}
- {apiGroups: [""], resources: [nodes], verbs: [get]}
{{- end }}

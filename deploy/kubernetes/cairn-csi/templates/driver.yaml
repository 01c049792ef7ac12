{{- if and .Values.config .Values.servers.nodes }}
{{- fail "config: is for a cluster that runs elsewhere; set either config or servers.nodes" }}
{{- end }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ include "driver" . }}
spec:
  attachRequired: true
  fsGroupPolicy: File
  storageCapacity: {{ .Values.storageCapacity }}
{{- with .Values.config }}
{{- if not (contains "addresses" .) }}
{{- fail "config: is not a client configuration; pass the file from cairn user create with --set-file config=FILE" }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ $.Values.secretName | quote }}, namespace: {{ $.Release.Namespace }}}
data:
  config.toml: {{ b64enc . }}
{{- end }}
{{- range $name, $class := .Values.storageClasses }}
{{- if $class }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $name | quote }}
  {{- if $class.isDefault }}
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
  {{- end }}
provisioner: {{ include "driver" $ }}
allowVolumeExpansion: true
reclaimPolicy: {{ $class.reclaimPolicy | default "Delete" }}
volumeBindingMode: {{ $class.volumeBindingMode | default "Immediate" }}
mountOptions: {{ $class.mountOptions | default list | toJson }}
{{- with $class.parameters }}
parameters:
  {{- range $key, $value := . }}
  {{ $key }}: {{ $value | toString | quote }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if include "hasSnapshots" . }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: cairn}
driver: {{ include "driver" . }}
deletionPolicy: Delete
{{- with include "groupSnapshotAPI" . }}
---
apiVersion: {{ . }}
kind: VolumeGroupSnapshotClass
metadata: {name: cairn}
driver: {{ include "driver" $ }}
deletionPolicy: Delete
{{- end }}
{{- end }}

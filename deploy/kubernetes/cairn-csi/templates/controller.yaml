{{- define "controllerClusterRules" }}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [events], verbs: [create, patch]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch, patch]}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments/status], verbs: [patch]}
{{- if .Values.fenceAfterSeconds }}
- {apiGroups: [""], resources: [pods], verbs: [list, delete]}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [delete]}
{{- end }}
{{- if include "hasSnapshots" . }}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
{{- end }}
{{- if include "groupSnapshotAPI" . }}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotclasses], verbs: [get, list, watch]}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents], verbs: [get, list, watch, update, patch]}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents/status], verbs: [update, patch]}
{{- end }}
{{- end }}

{{- define "controllerRules" }}
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
{{- if .Values.storageCapacity }}
- {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [""], resources: [pods], verbs: [get]}
- {apiGroups: [apps], resources: [replicasets], verbs: [get]}
{{- end }}
{{- end }}

{{- include "account" (list . "cairn-csi-controller" (include "controllerClusterRules" .) (include "controllerRules" .)) }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cairn-csi-controller, namespace: {{ .Release.Namespace }}}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector:
    matchLabels: {app.kubernetes.io/name: cairn-csi-controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: cairn-csi-controller}
    spec:
      serviceAccountName: cairn-csi-controller
      priorityClassName: system-cluster-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      securityContext: {runAsUser: 65534, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      # A controller on another node detaches the volumes of a node that has died.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {app.kubernetes.io/name: cairn-csi-controller}
      containers:
        - name: cairn
          {{- include "image" . | nindent 10 }}
          args: [csi, controller, --endpoint=/csi/csi.sock, --config=/etc/cairn/config.toml{{ with .Values.fenceAfterSeconds }}, --fence-after={{ int . }}s{{ end }}]
          {{- include "unprivileged" . | nindent 10 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.controller.resources }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: config, mountPath: /etc/cairn, readOnly: true}
        {{- include "controllerSidecar" (list . "csi-provisioner") | nindent 8 }}
            - --extra-create-metadata
          {{- if .Values.storageCapacity }}
            - --enable-capacity
            - --capacity-for-immediate-binding
            - --capacity-ownerref-level=2
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          {{- end }}
        {{- include "controllerSidecar" (list . "csi-attacher") | nindent 8 }}
        {{- include "controllerSidecar" (list . "csi-resizer") | nindent 8 }}
            - --handle-volume-inuse-error=false
        {{- if include "hasSnapshots" . }}
        {{- include "controllerSidecar" (list . "csi-snapshotter") | nindent 8 }}
            - --feature-gates=CSIVolumeGroupSnapshot={{ not (empty (include "groupSnapshotAPI" .)) }}
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: config, secret: {secretName: {{ .Values.secretName | quote }}}}

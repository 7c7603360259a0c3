# SPDX-License-Identifier: Apache-2.0
# Two servers whose log PostgreSQL keeps, on Kubernetes. docs/postgres.md says how to begin.
apiVersion: v1
kind: Service
metadata:
  name: locks
  labels: {app: locks}
spec:
  selector: {app: locks}
  ports:
    - {name: dthreading, port: 7450}
    - {name: metrics, port: 9450}
---
# For `dthreading status`, which must also reach the pods while the database is away and none of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: locks-status
spec:
  publishNotReadyAddresses: true
  selector: {app: locks}
  ports:
    - {name: dthreading, port: 7450}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: locks
spec:
  maxUnavailable: 1
  # No pod is ready while the database is away, which must not block a node's drain. The pods hold no data.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: locks}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: locks
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {app: locks}
  template:
    metadata:
      labels: {app: locks}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: locks}
      containers:
        - name: replica
          image: registry.example.org/dthreading:0.16.0
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          command: [dthreading-server]
          args:
            - "--config=/etc/dthreading/server.toml"
            - "--advertise=[$(POD_IP)]:7450"
            - "--secret-file=/etc/dthreading/secret"
            - "--metrics=[::]:9450"
            - "--log-json"
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports:
            - {name: dthreading, containerPort: 7450}
            - {name: metrics, containerPort: 9450}
          # It answers /healthz even while it waits for the database.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            # Only the request is reserved, so raise it to nine times the backlog that you expect.
            requests: {cpu: 100m, memory: 256Mi}
            # The group refuses data that would not fit. This limit has room for 2 GiB.
            limits: {memory: 19Gi}
          volumeMounts:
            - {name: secret, mountPath: /etc/dthreading, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: locks, defaultMode: 0440}

# Three independent Redis nodes. See docs/operations/services.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: redfence
data:
  REDFENCE_NODES: redfence-nodes-0.redfence:6379,redfence-nodes-1.redfence:6379,redfence-nodes-2.redfence:6379
  REDFENCE_LOG_FORMAT: json
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: redfence-nodes
spec:
  serviceName: redfence-nodes
  replicas: 3
  # No node votes before all have started. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: redfence-nodes}
  template:
    metadata:
      labels: {app: redfence-nodes}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: redfence-nodes}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: redis
          image: redis:8.8-alpine
          command: [redis-server]
          args: [--bind, 0.0.0.0, --port, "6379", --requirepass, $(REDISCLI_AUTH), --dir, /data, --appendonly, "yes", --save, ""]
          env:
            - name: REDISCLI_AUTH
              valueFrom:
                secretKeyRef: {name: redfence-nodes, key: password}
          ports:
            - {name: redis, containerPort: 6379}
          livenessProbe:
            tcpSocket: {port: redis}
          volumeMounts:
            - {name: data, mountPath: /data}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
        # Only a client restores a node's vote. This one is always there, and keeps the pod unready until the node votes.
        - name: rejoin
          image: redfence:0.10.0
          command: [redfence, serve, "--listen=unix:/tmp/socket", --node-credentials=/etc/redfence/nodes/password]
          envFrom:
            - configMapRef: {name: redfence}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: REDFENCE_READY_NODE
              value: $(POD_NAME).redfence:6379
          readinessProbe:
            exec:
              command: [redfence, ready, --node-credentials=/etc/redfence/nodes/password]
            periodSeconds: 5
            timeoutSeconds: 5
            # Gives clients 15 s to reconnect before the next node stops. An eviction would ignore minReadySeconds.
            successThreshold: 4
          volumeMounts:
            - {name: nodes, mountPath: /etc/redfence/nodes, readOnly: true}
            - {name: tmp, mountPath: /tmp}
          resources:
            requests: {cpu: 20m, memory: 32Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: nodes
          secret: {secretName: redfence-nodes}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: redfence-nodes
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: redfence-nodes}
---
apiVersion: v1
kind: Service
metadata:
  name: redfence-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: redfence-nodes}
  ports: [{name: tcp-redis, port: 6379}]
---
# Clients use one Service for each node. Its address outlasts the pod's, which DNS caches would keep after a restart.
# A node must be reachable before it is ready, or no client could restore its vote.
apiVersion: v1
kind: Service
metadata:
  name: redfence-nodes-0
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: redfence-nodes-0}
  ports: [{name: tcp-redis, port: 6379}]
---
apiVersion: v1
kind: Service
metadata:
  name: redfence-nodes-1
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: redfence-nodes-1}
  ports: [{name: tcp-redis, port: 6379}]
---
apiVersion: v1
kind: Service
metadata:
  name: redfence-nodes-2
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: redfence-nodes-2}
  ports: [{name: tcp-redis, port: 6379}]

# The HTTP servers, which continue each other's leases. See docs/operations/services.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: redfence
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: redfence}
  template:
    metadata:
      labels: {app: redfence}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9464"}
    spec:
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: redfence}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: serve
          image: redfence:0.10.0
          command: [redfence, serve]
          args:
            - --listen=0.0.0.0:7420
            - --metrics=0.0.0.0:9464
            - --node-credentials=/etc/redfence/nodes/password
            - --tokens=/etc/redfence/server/tokens.json
            - --tls-certificate=/etc/redfence/tls/tls.crt
            - --tls-key=/etc/redfence/tls/tls.key
            - --allow-host=redfence
            - --allow-host=redfence.redfence
            - --allow-host=redfence.redfence.svc
            - --allow-host=redfence.redfence.svc.cluster.local
          envFrom:
            - configMapRef: {name: redfence}
          env:
            - name: REDFENCE_STORE
              valueFrom:
                secretKeyRef: {name: redfence-server, key: store}
          ports:
            - {name: api, containerPort: 7420}
            - {name: metrics, containerPort: 9464}
          # A new pod gets no requests, and a rollout does not continue, until its locks and its store are available.
          startupProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          # Not /readyz: in a store outage or a quarantine all pods would leave the Service, and heartbeats would stop.
          readinessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
          # Requests keep arriving until every machine has removed the pod from the Service.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          volumeMounts:
            - {name: nodes, mountPath: /etc/redfence/nodes, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: server, mountPath: /etc/redfence/server, readOnly: true}
            - {name: tls, mountPath: /etc/redfence/tls, readOnly: true}
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: nodes
          secret: {secretName: redfence-nodes}
        - name: tmp
          emptyDir: {}
        - name: server
          secret: {secretName: redfence-server}
        - name: tls
          secret: {secretName: redfence-tls}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: redfence
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: redfence}
---
apiVersion: v1
kind: Service
metadata:
  name: redfence
spec:
  # Only the granting server knows a read lease, a write lease, a waiter or an MCP session.
  sessionAffinity: ClientIP
  selector: {app: redfence}
  ports: [{name: api, port: 7420}]

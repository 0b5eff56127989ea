# Three nodes of a database `db`, one in each zone. docs/deployment.md explains it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: db
data:
  quorate.toml: |
    voters = [1, 2, 3]
    [discovery]
    seeds = ["db:7000"]
    # If all pods get new addresses, the first answer may still have the old ones.
    refresh = "2s"
    [http]
    listen = "0.0.0.0:7080"
---
# The addresses of all pods. The nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: db }
  ports:
    - { name: nodes, port: 7000 }
---
# For `Client::connect`, which keeps the addresses that it was given: this one outlasts the pods.
apiVersion: v1
kind: Service
metadata:
  name: db-clients
spec:
  selector: { app: db }
  ports:
    - { name: nodes, port: 7000 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: db
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: db }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
spec:
  serviceName: db
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: db }
  template:
    metadata:
      labels: { app: db }
    spec:
      terminationGracePeriodSeconds: 70
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        # Otherwise the kubelet may give the group access to node.key, which the node refuses.
        fsGroupChangePolicy: OnRootMismatch
      topologySpreadConstraints:
        - maxSkew: 1
          minDomains: 3    # with fewer zones, use the key kubernetes.io/hostname
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app: db }
      initContainers:
        # db-0 is node 1, db-1 is node 2, …: each takes its own certificate, and no other.
        - name: identity
          image: registry.example.org/db:1.0
          command: [sh, -ec]
          args:
            - |
              node=n$((${HOSTNAME##*-} + 1))
              install -m 600 "$CERTIFICATES/$node.pem" "$QUORATE_HOME/node.pem"
              install -m 600 "$CERTIFICATES/$node.key" "$QUORATE_HOME/node.key"
              install -m 600 "$CERTIFICATES/ca.pem" "$CONFIGURATION/quorate.toml" "$QUORATE_HOME"
          env: &environment
            - { name: QUORATE_HOME, value: /var/lib/quorate }
            - { name: CERTIFICATES, value: /certificates }
            - { name: CONFIGURATION, value: /configuration }
          volumeMounts:
            - { name: home, mountPath: /var/lib/quorate }
            - { name: certificates, mountPath: /certificates }
            - { name: configuration, mountPath: /configuration }
      containers:
        - name: db
          image: registry.example.org/db:1.0
          args: ["0.0.0.0:7000"]
          env: *environment
          ports:
            - { name: nodes, containerPort: 7000 }
            - { name: http, containerPort: 7080 }
          startupProbe:                            # an upgrade goes on when this pod is of use
            httpGet: { path: /health/quorum, port: http }
            periodSeconds: 2
            failureThreshold: 100000
          livenessProbe:
            httpGet: { path: /livez, port: http }
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          volumeMounts:
            - { name: home, mountPath: /var/lib/quorate }
      volumes:
        - name: certificates
          secret: { secretName: db-certificates }
        - name: configuration
          configMap: { name: db }
  volumeClaimTemplates:
    - metadata:
        name: home
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }

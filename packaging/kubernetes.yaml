# A Larder cluster of three shards with one replica each, spread over three zones. For a new cluster, prefer the chart in helm/.
# It needs the image, and a Secret named larder with the keys password and cluster-secret. Once the pods run, form the cluster:
#
#     kubectl exec larder-0 -- larder cluster create larder-{0..5}.larder-nodes:6379 --yes

# Clients connect here first, and are then redirected to the pods.
apiVersion: v1
kind: Service
metadata:
  name: larder
spec:
  selector:
    app.kubernetes.io/name: larder
  ports:
    - name: client
      port: 6379
---
# This name stands for all pods. The nodes use it to find each other.
apiVersion: v1
kind: Service
metadata:
  name: larder-nodes
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: larder
  ports:
    - name: client
      port: 6379
    - name: http
      port: 8080
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: larder
spec:
  serviceName: larder-nodes
  replicas: 6
  # After a full restart no pod is ready before most primaries run.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: larder
  template:
    metadata:
      labels:
        app.kubernetes.io/name: larder
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A primary hands its slots to a replica on SIGTERM. With save points, add 100 seconds for each GiB of memory.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: larder
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: larder
      containers:
        - name: larder
          # Replace this with the name under which you have pushed the image.
          image: larder
          imagePullPolicy: IfNotPresent
          args:
            - --cluster-enabled
            - "yes"
            - --cluster-node-timeout
            - "3000"
            - --cluster-seeds
            - larder-nodes
            - --cluster-databases
            - "16"
            - --cluster-require-full-coverage
            - "no"
            - --acl-filter-listings
            - "yes"
            - --cluster-secret
            - $(CLUSTER_SECRET)
            - --cluster-announce-ip
            - $(POD_IP)
            # A pod that has lost its volume is recognised by this name.
            - --cluster-announce-human-nodename
            - $(POD_NAME)
            - --availability-zone
            - $(ZONE)
            - --requirepass
            - $(LARDER_PASSWORD)
            - --masterauth
            - $(LARDER_PASSWORD)
            - --appendonly
            - "yes"
            - --aof-rely-on-replicas
            - "yes"
            - --save
            - ""
            # The rest is for snapshots (15% of maxmemory plus 30 MB), client buffers and the program.
            - --maxmemory
            - 70%
            - --maxmemory-policy
            - volatile-adaptive
            - --key-groups
            - "jobs prefix=bull: keep"
            - --key-groups
            - "sessions prefix=session: prefix=:1:django.contrib.sessions keep"
            - --http-port
            - "8080"
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Kubernetes 1.35 and later copy this label from the machine to the pod.
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            # `larder cli` and `larder cluster` read this variable too.
            - name: LARDER_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: larder
                  key: password
            - name: CLUSTER_SECRET
              valueFrom:
                secretKeyRef:
                  name: larder
                  key: cluster-secret
          ports:
            - name: client
              containerPort: 6379
            - name: bus
              containerPort: 16379
            - name: http
              containerPort: 8080
          # /healthz also answers while the data is loading, so no startup probe is needed.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 8Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: larder
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: larder
---
# The cluster bus has no password, so only the cluster's own pods may reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: larder
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: larder
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: client
        - port: http
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: larder
      ports:
        - port: bus

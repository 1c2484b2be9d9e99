# Three nodes with TLS, for Kubernetes 1.31 or newer. docs/operating/deploy.md shows how to create the two secrets.
apiVersion: v1
kind: Service
metadata: {name: quorate}
spec:
  clusterIP: None
  # Nodes become ready only after they have found each other.
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: client, port: 7001}
    - {name: cluster, port: 17001}
    - {name: peer, port: 7101}
    - {name: admin, port: 7201}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: quorate}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: quorate}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: quorate}
spec:
  serviceName: quorate
  replicas: 3
  # Pod quorate-K runs node K.
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels: {app: quorate}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 15
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise each start would make the keys on the volume writable by the group.
        fsGroupChangePolicy: OnRootMismatch
        # It refuses io_uring, so the nodes use epoll. docs/operating/tuning.md has a profile that allows it.
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: quorate}
      initContainers:
        - name: install
          image: &image quorate
          imagePullPolicy: IfNotPresent
          args: [install, /run/secrets/bundle, --dir, /data]
          env:
            - &id
              name: ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: bundles, mountPath: /run/secrets/bundle, subPathExpr: node-$(ID).tar, readOnly: true}
      containers:
        - name: node
          image: *image
          imagePullPolicy: IfNotPresent
          args: [start, --config, /data/node-$(ID).toml]
          env:
            - *id
            # With exclusive CPUs from the static CPU manager, also set QUORATE_PLACEMENT__PIN to "true".
            - {name: QUORATE_PLACEMENT__CORES, value: auto}
            # A pod with a new volume replaces the member that it was.
            - {name: QUORATE_NODE__REJOIN, value: "true"}
            - {name: QUORATE_ADMIN__TOKEN_FILE, value: /run/secrets/shared/admin.token}
            - {name: QUORATE_ADMIN__READ_TOKEN_FILE, value: /run/secrets/shared/read.token}
            - {name: QUORATE_CLIENT__PASSWORD_FILE, value: /run/secrets/shared/client.password}
            # The keys of a continuous backup's bucket. Unlike a variable, a file follows its secret while the pod runs.
            - {name: AWS_SHARED_CREDENTIALS_FILE, value: /run/secrets/backup/credentials}
          # Variables for that bucket, such as HTTPS_PROXY.
          envFrom:
            - secretRef: {name: quorate-backup, optional: true}
          ports:
            - {name: client, containerPort: 7001}
            - {name: cluster, containerPort: 17001}
            - {name: peer, containerPort: 7101}
            - {name: admin, containerPort: 7201}
          # The admin endpoint opens after `restore-node` has ended and the log is read. A restart would only begin both anew, so this allows a week.
          startupProbe:
            httpGet: {path: /livez, port: admin, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 302400
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          # For the default store.maxmemory of 1 GiB. A CPU limit would cause stalls.
          resources:
            requests: {cpu: "1", memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext: *restricted
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: shared, mountPath: /run/secrets/shared, readOnly: true}
            - {name: backup, mountPath: /run/secrets/backup, readOnly: true}
      volumes:
        - name: bundles
          secret: {secretName: quorate-bundles, defaultMode: 0440}
        - name: shared
          secret: {secretName: quorate-shared, defaultMode: 0440}
        - name: backup
          secret: {secretName: quorate-backup, defaultMode: 0440, optional: true}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}

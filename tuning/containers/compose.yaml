# Three nodes on one machine. docs/operating/deploy.md shows how to create ./cluster.
name: quorate

x-node: &node
  image: quorate
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 15s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # The nodes do not know that they share a machine. To divide it among them, add `cpus` or `cpuset`.
  environment: {QUORATE_PLACEMENT__CORES: auto}
  ulimits: {nofile: 65536, memlock: 8388608}

services:
  node-1:
    <<: *node
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:7201:7201"]
    secrets: [{source: node-1, target: bundle}]
    volumes: ["node-1:/data"]
  node-2:
    <<: *node
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:7202:7201"]
    secrets: [{source: node-2, target: bundle}]
    volumes: ["node-2:/data"]
  node-3:
    <<: *node
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:7203:7201"]
    secrets: [{source: node-3, target: bundle}]
    volumes: ["node-3:/data"]

secrets:
  node-1: {file: cluster/bundles/node-1.tar}
  node-2: {file: cluster/bundles/node-2.tar}
  node-3: {file: cluster/bundles/node-3.tar}

volumes:
  node-1:
  node-2:
  node-3:

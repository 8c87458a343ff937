# Five independent Redis nodes, and three agents that fill one document store under locks on them.
#
#   docker compose up --build                             nodes, agents, and at the end a count of the documents
#   docker compose up -d node1 node2 node3 node4 node5    only the nodes, for your own programs on this machine:
#   export REDFENCE_NODES=redis://127.0.0.1:7001,redis://127.0.0.1:7002,redis://127.0.0.1:7003,redis://127.0.0.1:7004,redis://127.0.0.1:7005
#   docker compose --profile etcd up -d etcd1 etcd2 etcd3                     the other back ends: http://127.0.0.1:23791, 23792, 23793
#   docker compose --profile zookeeper up -d zookeeper1 zookeeper2 zookeeper3     127.0.0.1:21811,127.0.0.1:21812,127.0.0.1:21813
#   docker compose --profile observability up --build      also Prometheus (http://127.0.0.1:9090), Grafana (:3000) and Jaeger (:16686)
#   OTEL_EXPORTER_OTLP_ENDPOINT=http://jaeger:4318         before that line: the agents send their traces to Jaeger
#
# While agents work, `docker compose kill agent1` simulates a crash, and `docker compose pause agent2` and `unpause` a freeze.
# In production, run the five nodes on five machines: containers on one machine fail together.

# No replication, no failover, no cluster: a promoted replica may have missed the last grant, and two could then hold one lock.
x-node: &node
  # Pinned: what a node promises must not change with a pull. The tests run the same settings on Debian's Redis 7.0.
  image: redis:8.8-alpine
  # A node that comes back votes again once a client has copied the held locks to it, whatever it has kept.
  restart: unless-stopped
  command:
    - redis-server
    # Tokens need no disk while a majority runs. Where every write is on disk before it is answered, `redfence init --trust-restarts`
    # lets a node vote at once after a restart. So it is,
    - --appendonly
    - "yes"
    - --appendfsync
    - always
    # also while the file is rewritten.
    - --no-appendfsync-on-rewrite
    - "no"
    # The append-only file is enough; snapshots would only add a second, older truth.
    - --save
    - ""
    # A lock or a counter that is evicted is lost: refuse writes instead. `maxmemory` itself stays unset.
    - --maxmemory-policy
    - noeviction
  healthcheck:
    # A node that still reads its file answers with an error, and redis-cli ends with 0 all the same.
    test: ["CMD-SHELL", "redis-cli ping | grep -qx PONG"]
    interval: 2s
    timeout: 2s
    retries: 15
    start_period: 2s
  # Leaves time to write and close the file.
  stop_grace_period: 15s

x-agent: &agent
  build: .
  image: redfence:local
  environment:
    # Every client must use the same list: majorities of different lists may not overlap.
    REDFENCE_NODES: redis://node1:6379,redis://node2:6379,redis://node3:6379,redis://node4:6379,redis://node5:6379
    # Only the containers beside this one reach it.
    REDFENCE_METRICS: 0.0.0.0:9464
    # Empty: no traces are sent.
    OTEL_EXPORTER_OTLP_ENDPOINT: ${OTEL_EXPORTER_OTLP_ENDPOINT:-}
  # The store is one SQLite file, which containers of one machine can share. Do not put it on a network file system.
  volumes: ["memory:/memory"]
  depends_on:
    node1: {condition: service_healthy}
    node2: {condition: service_healthy}
    node3: {condition: service_healthy}
    node4: {condition: service_healthy}
    node5: {condition: service_healthy}
    fill: {condition: service_completed_successfully}
  # Healthy while every node votes: check `docker compose ps` before restarting the next node. The nodes' own checks cannot
  # ask for a vote, because the agents that bootstrap them wait for those checks.
  healthcheck:
    test: ["CMD", "redfence", "ready", "--all"]
    interval: 2s
    timeout: 5s
    retries: 1
    start_period: 10s
  # Longer than the TTL of a lock: an agent that is asked to stop releases its locks first.
  stop_grace_period: 10s

x-etcd: &etcd
  image: gcr.io/etcd-development/etcd:v3.5.30
  profiles: ["etcd"]
  restart: unless-stopped
  environment: &etcd-settings
    ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
    ETCD_INITIAL_CLUSTER_STATE: new
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    # An answered write is on the disk of a majority. With `--unsafe-no-fsync` it might not be, and a token could be issued twice.
    ETCD_DATA_DIR: /data
    # A full history stops all writes, and so all locks. Compact entries that are older than an hour.
    ETCD_AUTO_COMPACTION_RETENTION: "1"
  healthcheck:
    # The image has no shell.
    test: ["CMD", "etcdctl", "endpoint", "health"]
    interval: 2s
    timeout: 5s
    retries: 15

x-zookeeper: &zookeeper
  image: zookeeper:3.9.3
  profiles: ["zookeeper"]
  restart: unless-stopped
  environment: &zookeeper-settings
    ZOO_SERVERS: server.1=zookeeper1:2888:3888;2181 server.2=zookeeper2:2888:3888;2181 server.3=zookeeper3:2888:3888;2181
    # A session, and so a lock, lives for 2 to 20 of these.
    ZOO_TICK_TIME: "1000"
    ZOO_AUTOPURGE_PURGEINTERVAL: "1"
    ZOO_4LW_COMMANDS_WHITELIST: srvr
  # ZooKeeper writes its log to disk before it answers (`forceSync`, on by default).
  healthcheck:
    test: ["CMD", "zkServer.sh", "status"]
    interval: 2s
    timeout: 5s
    retries: 30

services:
  node1:
    <<: *node
    ports: ["127.0.0.1:7001:6379"]
    volumes: ["node1:/data"]
  node2:
    <<: *node
    ports: ["127.0.0.1:7002:6379"]
    volumes: ["node2:/data"]
  node3:
    <<: *node
    ports: ["127.0.0.1:7003:6379"]
    volumes: ["node3:/data"]
  node4:
    <<: *node
    ports: ["127.0.0.1:7004:6379"]
    volumes: ["node4:/data"]
  node5:
    <<: *node
    ports: ["127.0.0.1:7005:6379"]
    volumes: ["node5:/data"]

  # Adds the tasks to the store, and ends.
  fill:
    <<: *agent
    depends_on: {}
    command: ["agents", "fill", "--memory", "sqlite:/memory/agents.sqlite", "--documents", "300"]
  agent1:
    <<: *agent
    command: ["agents", "work", "--memory", "sqlite:/memory/agents.sqlite", "--name", "agent1", "--think", "500ms..1s"]
  agent2:
    <<: *agent
    command: ["agents", "work", "--memory", "sqlite:/memory/agents.sqlite", "--name", "agent2", "--think", "500ms..1s"]
  agent3:
    <<: *agent
    command: ["agents", "work", "--memory", "sqlite:/memory/agents.sqlite", "--name", "agent3", "--think", "500ms..1s"]
  # Counts and searches after all agents have ended. After a `kill`, run it yourself: docker compose run --rm --no-deps check
  check:
    <<: *agent
    depends_on:
      agent1: {condition: service_completed_successfully}
      agent2: {condition: service_completed_successfully}
      agent3: {condition: service_completed_successfully}
    command: ["agents", "check", "--memory", "sqlite:/memory/agents.sqlite"]

  etcd1:
    <<: *etcd
    environment:
      <<: *etcd-settings
      ETCD_NAME: etcd1
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd1:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd1:2379
    ports: ["127.0.0.1:23791:2379"]
    volumes: ["etcd1:/data"]
  etcd2:
    <<: *etcd
    environment:
      <<: *etcd-settings
      ETCD_NAME: etcd2
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd2:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd2:2379
    ports: ["127.0.0.1:23792:2379"]
    volumes: ["etcd2:/data"]
  etcd3:
    <<: *etcd
    environment:
      <<: *etcd-settings
      ETCD_NAME: etcd3
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd3:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd3:2379
    ports: ["127.0.0.1:23793:2379"]
    volumes: ["etcd3:/data"]

  zookeeper1:
    <<: *zookeeper
    environment: {<<: *zookeeper-settings, ZOO_MY_ID: "1"}
    ports: ["127.0.0.1:21811:2181"]
    volumes: ["zookeeper1-data:/data", "zookeeper1-log:/datalog"]
  zookeeper2:
    <<: *zookeeper
    environment: {<<: *zookeeper-settings, ZOO_MY_ID: "2"}
    ports: ["127.0.0.1:21812:2181"]
    volumes: ["zookeeper2-data:/data", "zookeeper2-log:/datalog"]
  zookeeper3:
    <<: *zookeeper
    environment: {<<: *zookeeper-settings, ZOO_MY_ID: "3"}
    ports: ["127.0.0.1:21813:2181"]
    volumes: ["zookeeper3-data:/data", "zookeeper3-log:/datalog"]

  # What docs/operations/monitoring.md describes: metrics, alerts and a dashboard for the agents and for programs on this machine.
  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: ["observability"]
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./deploy/prometheus:/etc/prometheus:ro", "prometheus:/prometheus"]
    extra_hosts: ["host.docker.internal:host-gateway"]
  grafana:
    image: grafana/grafana:12.1.1
    profiles: ["observability"]
    restart: unless-stopped
    environment:
      # Everybody on this machine may look, and nobody else can reach it.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/redfence.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboards:/var/lib/grafana/dashboards:ro
  jaeger:
    image: jaegertracing/jaeger:2.9.0
    profiles: ["observability"]
    restart: unless-stopped
    # Its page, and where programs on this machine send traces: OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:4318
    ports: ["127.0.0.1:16686:16686", "127.0.0.1:4318:4318"]

volumes:
  memory:
  prometheus:
  node1:
  node2:
  node3:
  node4:
  node5:
  etcd1:
  etcd2:
  etcd3:
  zookeeper1-data:
  zookeeper1-log:
  zookeeper2-data:
  zookeeper2-log:
  zookeeper3-data:
  zookeeper3-log:

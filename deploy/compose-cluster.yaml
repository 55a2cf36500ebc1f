# Six nodes of a cluster: three primaries with a replica each. "create" forms it once, and "ready" is healthy while it is up.
#
#   docker compose -f deploy/compose-cluster.yaml up -d --wait
#   docker compose -f deploy/compose-cluster.yaml exec node-1 redis-cli -c set greeting hello
#
# Clients run in the same network, since nodes tell their addresses in it. These are fixed, so that a cluster that was stopped finds
# itself again. A primary that is stopped hands over first. To lose no write in a crash either, see compose-cluster-lossless.yaml.
#
# To set a password, export REDISCLI_AUTH before every "up".

x-node: &node
  image: slotwise:latest
  restart: unless-stopped
  stop_grace_period: 60s
  # Without --shards, a server starts a thread for each CPU of the host.
  command: ["--shards", "2", "--cluster-enabled", "yes", "--appendonly", "yes", "--shutdown-on-sigterm", "failover"]
  environment:
    - REDISCLI_AUTH # for redis-cli
    - SLOTWISE_PASSWORD=${REDISCLI_AUTH:-}
  healthcheck:
    test: ["CMD-SHELL", "redis-cli ping | grep -q PONG"]
    interval: 10s
    start_period: 1h # a large data set takes its time to load

services:
  node-1:
    <<: *node
    volumes: ["node-1:/data"]
    networks: { cluster: { ipv4_address: 172.30.0.11 } }
  node-2:
    <<: *node
    volumes: ["node-2:/data"]
    networks: { cluster: { ipv4_address: 172.30.0.12 } }
  node-3:
    <<: *node
    volumes: ["node-3:/data"]
    networks: { cluster: { ipv4_address: 172.30.0.13 } }
  node-4:
    <<: *node
    volumes: ["node-4:/data"]
    networks: { cluster: { ipv4_address: 172.30.0.14 } }
  node-5:
    <<: *node
    volumes: ["node-5:/data"]
    networks: { cluster: { ipv4_address: 172.30.0.15 } }
  node-6:
    <<: *node
    volumes: ["node-6:/data"]
    networks: { cluster: { ipv4_address: 172.30.0.16 } }

  create:
    image: slotwise:latest
    depends_on: [node-1, node-2, node-3, node-4, node-5, node-6]
    environment: [REDISCLI_AUTH]
    command:
      - sh
      - -euc
      - |
        nodes="172.30.0.11:6379 172.30.0.12:6379 172.30.0.13:6379 172.30.0.14:6379 172.30.0.15:6379 172.30.0.16:6379"
        for node in $$nodes; do
            until redis-cli -h "$${node%:*}" ping; do sleep 1; done
        done
        if redis-cli -h 172.30.0.11 cluster info | grep -q cluster_slots_assigned:0; then
            redis-cli --cluster create $$nodes --cluster-replicas 1 --cluster-yes
        fi
    networks: [cluster]

  # "up --wait" fails when a service exits, unless another one waits for that.
  ready:
    image: slotwise:latest
    restart: unless-stopped
    depends_on:
      create:
        condition: service_completed_successfully
    environment: [REDISCLI_AUTH]
    command: ["sh", "-c", "sleep infinity"]
    healthcheck: # every node serves, and in lossless mode every group has two copies
      test:
        - CMD-SHELL
        - |
          for n in 1 2 3 4 5 6; do
              info=$$(redis-cli -h 172.30.0.1$$n cluster info)
              case $$info in *single_copy_groups:[1-9]*) exit 1 ;; *cluster_state:ok*) ;; *) exit 1 ;; esac
          done
      interval: 5s
      start_period: 1h
    networks: [cluster]

networks:
  cluster:
    ipam:
      config:
        - subnet: 172.30.0.0/24

volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  node-6:

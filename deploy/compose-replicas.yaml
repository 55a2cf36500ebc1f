# A primary, two replicas and three Sentinels that have a replica take over when the primary is down.
#
#   docker compose -f deploy/compose-replicas.yaml up -d
#   docker compose -f deploy/compose-replicas.yaml exec sentinel-1 redis-cli -p 26379 sentinel get-master-addr-by-name mymaster
#
# A failover can lose acknowledged writes. Prefer compose-group.yaml, which serves the same clients and loses none (docs/failover.md).
#
# Clients run in the network "replicas" and ask sentinel-1, sentinel-2 and sentinel-3 for "mymaster" (docs/replication.md). Addresses
# are fixed, so that a restarted container is found at once. Who is the primary changes; each server keeps its part in a file of its
# own volume, which "roles" writes before the first start.
#
# To set a password, export REDISCLI_AUTH before every "up".

x-server: &server
  image: slotwise:latest
  restart: unless-stopped
  stop_grace_period: 60s
  # Without --shards, a server starts a thread for each CPU of the host.
  # A primary that no replica has answered for 4 s refuses writes: the Sentinels replace it after 5 s, and it may not know.
  command: ["/data/slotwise.conf", "--shards", "2", "--appendonly", "yes", "--min-replicas-to-write", "1", "--min-replicas-max-lag", "3"]
  environment:
    - REDISCLI_AUTH # for redis-cli
    - SLOTWISE_PASSWORD=${REDISCLI_AUTH:-}
  healthcheck:
    test: ["CMD-SHELL", "redis-cli ping | grep -q PONG"]
    interval: 10s
    start_period: 1h # a large data set takes its time to load
  depends_on:
    roles:
      condition: service_completed_successfully

x-sentinel: &sentinel
  image: slotwise:latest
  restart: unless-stopped
  command: ["redis-sentinel", "/data/sentinel.conf"]
  environment:
    - REDISCLI_AUTH # for redis-cli
    - SLOTWISE_PASSWORD=${REDISCLI_AUTH:-}
  healthcheck:
    test: ["CMD-SHELL", "redis-cli -p 26379 ping | grep -q PONG"]
    interval: 10s
  depends_on:
    roles:
      condition: service_completed_successfully

services:
  roles:
    image: slotwise:latest
    user: "0"
    command:
      - sh
      - -euc
      - |
        for n in 1 2 3; do
            file=/server-$$n/slotwise.conf
            if [ ! -f $$file ]; then
                touch $$file
                [ $$n = 1 ] || echo "replicaof 172.30.1.11 6379" >$$file
            fi
            file=/sentinel-$$n/sentinel.conf
            [ -f $$file ] || cat >$$file <<END
        port 26379
        sentinel monitor mymaster 172.30.1.11 6379 2
        sentinel down-after-milliseconds mymaster 5000
        sentinel failover-timeout mymaster 60000
        END
            chown -R 999:0 /server-$$n /sentinel-$$n
        done
    volumes:
      - server-1:/server-1
      - server-2:/server-2
      - server-3:/server-3
      - sentinel-1:/sentinel-1
      - sentinel-2:/sentinel-2
      - sentinel-3:/sentinel-3
    network_mode: none

  server-1:
    <<: *server
    volumes: ["server-1:/data"]
    networks: { replicas: { ipv4_address: 172.30.1.11 } }
  server-2:
    <<: *server
    volumes: ["server-2:/data"]
    networks: { replicas: { ipv4_address: 172.30.1.12 } }
  server-3:
    <<: *server
    volumes: ["server-3:/data"]
    networks: { replicas: { ipv4_address: 172.30.1.13 } }

  sentinel-1:
    <<: *sentinel
    volumes: ["sentinel-1:/data"]
    networks: { replicas: { ipv4_address: 172.30.1.21 } }
  sentinel-2:
    <<: *sentinel
    volumes: ["sentinel-2:/data"]
    networks: { replicas: { ipv4_address: 172.30.1.22 } }
  sentinel-3:
    <<: *sentinel
    volumes: ["sentinel-3:/data"]
    networks: { replicas: { ipv4_address: 172.30.1.23 } }

networks:
  replicas:
    ipam:
      config:
        - subnet: 172.30.1.0/24
          ip_range: 172.30.1.128/25 # for clients, so that none takes the address of a stopped server

volumes:
  server-1:
  server-2:
  server-3:
  sentinel-1:
  sentinel-2:
  sentinel-3:

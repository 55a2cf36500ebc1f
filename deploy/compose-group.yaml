# A standalone group: three servers that choose a primary by themselves, and lose no acknowledged write in a failover (docs/failover.md).
#
#   docker compose -f deploy/compose-group.yaml up -d --wait
#   docker compose -f deploy/compose-group.yaml exec member-1 redis-cli info group
#
# Clients run in the network "group", and ask member-1, member-2 and member-3 at port 26379 for the primary "jobs", as they would ask
# Sentinels. To update the image without downtime, replace one member at a time:
#
#   for n in 1 2 3; do docker compose -f deploy/compose-group.yaml up -d --wait member-$n; done
#
# To set a password, export REDISCLI_AUTH before every "up". Clients need it for port 26379 too.

x-member: &member
  image: slotwise:latest
  restart: unless-stopped
  stop_grace_period: 60s
  # Without --shards, a server starts a thread for each CPU of the host.
  command: ["--shards", "2", "--appendonly", "yes", "--group-name", "jobs", "--group-members", "member-1", "member-2", "member-3"]
  environment:
    - REDISCLI_AUTH # for redis-cli
    - SLOTWISE_PASSWORD=${REDISCLI_AUTH:-}
  healthcheck: # the group has a primary, and this member is that primary or can replace it
    test: ["CMD-SHELL", "redis-cli info group replication | grep -cE '^(group_state:ok|group_in_sync:1|role:master|master_link_status:up)' | grep -qx 3"]
    interval: 5s
    start_period: 1h # a large data set takes its time to load
  networks: [group]

services:
  member-1:
    <<: *member
    volumes: ["member-1:/data"]
  member-2:
    <<: *member
    volumes: ["member-2:/data"]
  member-3:
    <<: *member
    volumes: ["member-3:/data"]

networks:
  group:

volumes:
  member-1:
  member-2:
  member-3:

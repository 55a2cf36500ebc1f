# One server. Data are in the volume "data"; clients reach it at port 6379 of this machine.
#
#   docker compose -f deploy/compose.yaml up -d
#   docker compose -f deploy/compose.yaml exec slotwise redis-cli ping
#
# To set a password, export REDISCLI_AUTH before every "up".

services:
  slotwise:
    image: slotwise:latest
    # Without --shards, a server starts a thread for each CPU of the host.
    command: ["--shards", "4", "--appendonly", "yes"]
    environment:
      - REDISCLI_AUTH # for redis-cli
      - SLOTWISE_PASSWORD=${REDISCLI_AUTH:-}
    ports:
      - "127.0.0.1:6379:6379"
    volumes:
      - data:/data
    healthcheck:
      test: ["CMD-SHELL", "redis-cli ping | grep -q PONG"]
      interval: 10s
      start_period: 1h # a large data set takes its time to load
    restart: unless-stopped
    stop_grace_period: 60s # long enough for a last save

volumes:
  data:

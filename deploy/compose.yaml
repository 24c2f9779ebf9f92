# A secured cluster of three nodes on one machine. See the chapter "Containers" of the Quorate book.
# In the root of the source tree:
#
#   docker compose -f deploy/compose.yaml up -d
#   docker compose -f deploy/compose.yaml exec node1 quorate cluster status
#
# `--profile front` before `up` adds the front end of the exchange.

name: quorate

x-node: &node
  image: quorate
  # The service `init` builds the image. No registry has it.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 30s
  depends_on:
    init:
      condition: service_completed_successfully

services:
  # Creates the cluster on node1's volume, and shares the join token. The token file also records
  # that the cluster exists, so node1 cannot start a second cluster after it has lost its volume.
  # It needs --bind because the name node1 does not resolve in this container.
  init:
    image: quorate
    pull_policy: never
    build:
      context: ..
      dockerfile: deploy/Containerfile
    healthcheck:
      disable: true
    entrypoint: [sh, -ec]
    command:
      - |
        cd /var/lib
        if [ -s quorate-join/token ]; then exit 0; fi
        [ -e quorate/identity.json ] || quorate node init --host node1 --name node1 --bind 0.0.0.0 >/dev/null
        cp quorate/node/join.token quorate-join/token.new
        mv quorate-join/token.new quorate-join/token
        sync quorate-join/token quorate-join
    volumes: [node1:/var/lib/quorate, join:/var/lib/quorate-join]

  # A node uses --join and the token only while its volume is empty.
  node1:
    <<: *node
    hostname: node1
    command: node --host node1 --join node2,node3 --token-file /var/lib/quorate-join/token
    volumes: [node1:/var/lib/quorate, join:/var/lib/quorate-join]
    ports: ["127.0.0.1:8001:8001"]

  node2:
    <<: *node
    hostname: node2
    command: node --host node2 --join node1,node3 --token-file /var/lib/quorate-join/token
    volumes: [node2:/var/lib/quorate, join:/var/lib/quorate-join]
    ports: ["127.0.0.1:8002:8001"]

  node3:
    <<: *node
    hostname: node3
    command: node --host node3 --join node1,node2 --token-file /var/lib/quorate-join/token
    volumes: [node3:/var/lib/quorate, join:/var/lib/quorate-join]
    ports: ["127.0.0.1:8003:8001"]

  # Creates the front end's token with node1's keys, which the front end itself never sees. The name
  # may be taken by an earlier token whose file was lost.
  front-init:
    profiles: [front]
    image: quorate
    pull_policy: never
    depends_on: [node1, node2, node3]
    healthcheck:
      disable: true
    environment:
      QUORATE_SERVERS: &servers https://node1:8001,https://node2:8001,https://node3:8001
      QUORATE_TIMEOUT: 60s
    entrypoint: [sh, -ec]
    command:
      - |
        cd /var/lib
        if [ -s quorate-front/token ]; then exit 0; fi
        quorate token revoke front --data quorate 2>/dev/null || true
        quorate token create front --data quorate --allow exchange=write >quorate-front/token.new
        cp quorate/ca.pem quorate-front/
        mv quorate-front/token.new quorate-front/token
        sync quorate-front/* quorate-front
    volumes: [node1:/var/lib/quorate, front:/var/lib/quorate-front]

  # Everybody who reaches this port can place orders.
  front:
    <<: *node
    profiles: [front]
    depends_on:
      front-init:
        condition: service_completed_successfully
    environment:
      QUORATE_SERVERS: *servers
      # For the health check.
      QUORATE_LISTEN: 0.0.0.0:8300
    command: >-
      exchange front --listen 0.0.0.0:8300 --insecure --allow-host front
      --ca /var/lib/quorate-front/ca.pem --token-file /var/lib/quorate-front/token
    volumes: [front:/var/lib/quorate-front]
    ports: ["127.0.0.1:8300:8300"]

volumes:
  front:
  join:
  node1:
  node2:
  node3:

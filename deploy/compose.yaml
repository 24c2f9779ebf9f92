# A secured cluster of three nodes on one machine. See the chapter "Containers" of the Quorate book.
# In the root of the source tree:
#
#   docker compose -f deploy/compose.yaml up -d
#   docker compose -f deploy/compose.yaml exec node1 quorate cluster status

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

volumes:
  join:
  node1:
  node2:
  node3:

# Prepares the nodes of compose.yaml for the loss of all their volumes. It needs an image of 0.6.0 or
# later. See the chapter "Deploy" of the Quorate book. Pass both files to every command:
#
#   docker compose -f deploy/compose.yaml -f deploy/compose.restore.yaml up -d --build
#   docker compose -f deploy/compose.yaml -f deploy/compose.restore.yaml exec node1 \
#     quorate backup schedule --every 1h --to /var/backups/quorate

x-restore: &restore
  environment:
    # The location of the backup schedule.
    QUORATE_RESTORE_FROM: ${QUORATE_RESTORE_FROM:-/var/backups/quorate}
    # Empty nodes that find backups wait, and print a value for QUORATE_REPLACES. Pass it to `up`.
    QUORATE_REPLACES: ${QUORATE_REPLACES:-}
  # Compose adds this to the volumes of compose.yaml.
  volumes: [backups:/var/backups/quorate]

services:
  node1: *restore
  node2: *restore
  node3: *restore

volumes:
  backups:

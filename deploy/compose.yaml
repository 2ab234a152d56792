# Three nodes that are one broker, to try a cluster on one machine. docs/operating/deploying.md explains it.
x-node: &node
  image: penstock:0.6.0
  restart: unless-stopped
  stop_grace_period: 60s
  shm_size: 1gb  # MPI pools exchange messages there

services:
  node-1:
    <<: *node
    volumes: ["./cluster/node-1:/etc/penstock:ro", "data-1:/var/lib/penstock"]
  node-2:
    <<: *node
    volumes: ["./cluster/node-2:/etc/penstock:ro", "data-2:/var/lib/penstock"]
  node-3:
    <<: *node
    volumes: ["./cluster/node-3:/etc/penstock:ro", "data-3:/var/lib/penstock"]

volumes:
  data-1:
  data-2:
  data-3:

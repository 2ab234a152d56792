# Three nodes that are one broker, to try a cluster on one machine. Build the image with the Containerfile. Then create the
# configurations in this directory, start the nodes, and log in:
#
#   mkdir cluster
#   podman run --rm -v ./cluster:/etc/penstock:U,z penstock:0.11.0 init . --nodes node-1,node-2,node-3
#   podman compose up -d
#   podman compose exec -T node-1 penstock token add me --of admin --timeout 1m \
#     | podman compose exec -T node-1 penstock login -
#   podman compose exec node-1 penstock node list
#
# Docker has no option :U, so leave it out, and first run `sudo chown 7470 cluster`.
x-node: &node
  image: penstock:0.11.0
  restart: unless-stopped
  stop_grace_period: 60s
  shm_size: 1gb  # MPI pools exchange messages there

services:
  node-1:
    <<: *node
    volumes: ["./cluster/node-1:/etc/penstock:ro,z", "data-1:/var/lib/penstock"]
  node-2:
    <<: *node
    volumes: ["./cluster/node-2:/etc/penstock:ro,z", "data-2:/var/lib/penstock"]
  node-3:
    <<: *node
    volumes: ["./cluster/node-3:/etc/penstock:ro,z", "data-3:/var/lib/penstock"]

volumes:
  data-1:
  data-2:
  data-3:

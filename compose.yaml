# Three members that find each other by name. See docs/operations/docker.md.
x-member: &member
  image: ${THANE_IMAGE:-thane:latest}
  build: .
  # Only these containers are on the network, so they need no gossip key. Remove -insecure before you publish port 7946.
  command: >-
    agent -config-dir=/etc/thane.d -snapshot=/var/lib/thane/snapshot -data-dir=/var/lib/thane/data
    -insecure -retry-join=node1 -retry-join=node2 -retry-join=node3 -retry-interval=2s
  networks: [cluster]
  restart: unless-stopped

services:
  node1:
    <<: *member
    # Otherwise, the member is named after its container's ID, which changes whenever the container is re-created.
    hostname: node1
    volumes: ["node1:/var/lib/thane"]
  node2:
    <<: *member
    hostname: node2
    volumes: ["node2:/var/lib/thane"]
  node3:
    <<: *member
    hostname: node3
    volumes: ["node3:/var/lib/thane"]

networks:
  cluster:

volumes:
  node1:
  node2:
  node3:

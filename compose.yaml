# Three members that find each other by name: docs/operations/docker.md tells what to do with them.
x-member: &member
  image: ${THANE_IMAGE:-thane:latest}
  build: .
  command: >-
    agent -config-dir=/etc/thane.d -snapshot=/var/lib/thane/snapshot -data-dir=/var/lib/thane/data
    -retry-join=node1 -retry-join=node2 -retry-join=node3 -retry-interval=2s
  networks: [cluster]
  restart: unless-stopped

services:
  node1:
    <<: *member
    # Without it a member is called by the number of its container, which is another one each time that it is made anew.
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

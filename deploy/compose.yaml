# Three nodes of Aspen on one machine. docs/operating/containers.md says how to create the two secret files.
name: aspen

x-node: &node
  image: localhost/aspen:0.3.0
  command:
    - --initial-cluster=aspen1,aspen2,aspen3
    - --http-addr=[::]:4600
  environment:
    # For `aspen` inside the container. The node finds both secrets in /run/secrets by itself.
    ASPEN_TOKEN_FILE: /run/secrets/http-token
  secrets: [cluster-secret, http-token]
  healthcheck:
    test: [CMD, aspen, wait-ready, --within=5s]
    interval: 10s
    start_period: 30s
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]

services:
  aspen1:
    <<: *node
    volumes: ["aspen1:/data"]
    ports: ["127.0.0.1:4611:4600"]
  aspen2:
    <<: *node
    volumes: ["aspen2:/data"]
    ports: ["127.0.0.1:4612:4600"]
  aspen3:
    <<: *node
    volumes: ["aspen3:/data"]
    ports: ["127.0.0.1:4613:4600"]

volumes:
  aspen1:
  aspen2:
  aspen3:

secrets:
  cluster-secret:
    file: ./cluster-secret
  http-token:
    file: ./http-token

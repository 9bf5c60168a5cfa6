# Three kvstore nodes in containers that hold one store together. Build the image first: docker build -f packaging/Dockerfile -t kvstore .
x-node: &node
  image: kvstore
  restart: unless-stopped
  # A node hands the lead over before it ends.
  stop_grace_period: 20s
  environment:
    REPLICA_NODES: node-1:8000,node-2:8000,node-3:8000
    # The nodes authenticate each other with the secret, and your clients need the token.
    KVSTORE_CLUSTER_SECRET: ${KVSTORE_CLUSTER_SECRET:?create .env as README.md describes}
    KVSTORE_TOKEN: ${KVSTORE_TOKEN:?create .env as README.md describes}
    # Each node serves the Redis protocol, with the token as the password.
    KVSTORE_REDIS_LISTEN: "6379"

services:
  node-1:
    <<: *node
    ports: ["127.0.0.1:8401:8000", "127.0.0.1:6401:6379"]
    volumes: [node-1:/var/lib/kvstore]
  node-2:
    <<: *node
    ports: ["127.0.0.1:8402:8000", "127.0.0.1:6402:6379"]
    volumes: [node-2:/var/lib/kvstore]
  node-3:
    <<: *node
    ports: ["127.0.0.1:8403:8000", "127.0.0.1:6403:6379"]
    volumes: [node-3:/var/lib/kvstore]

volumes:
  node-1:
  node-2:
  node-3:

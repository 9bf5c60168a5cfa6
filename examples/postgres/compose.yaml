# PostgreSQL, Redis and two kvstore nodes in containers. Build the image first: docker build -f packaging/Dockerfile -t kvstore .
x-node: &node
  image: kvstore
  depends_on: [postgres, redis]
  restart: unless-stopped
  # A node drains for 10 s, and then waits for the database; Docker would kill it after 10.
  stop_grace_period: 25s
  environment: &environment
    KVSTORE_STORAGE: postgres
    KVSTORE_LISTEN: 0.0.0.0:8000
    KVSTORE_DATABASE_URL: postgres://kvstore:${DATABASE_PASSWORD}@postgres/kvstore
    REDIS_URL: redis://redis:6379
    # Your clients need this token.
    KVSTORE_TOKEN: ${KVSTORE_TOKEN:?create .env as README.md describes}
    # Each node serves the Redis protocol, with the token as the password.
    KVSTORE_REDIS_LISTEN: "6379"

services:
  postgres:
    image: postgres:15
    restart: unless-stopped
    environment:
      POSTGRES_USER: kvstore
      POSTGRES_PASSWORD: ${DATABASE_PASSWORD:?create .env as README.md describes}
      POSTGRES_DB: kvstore
      POSTGRES_INITDB_ARGS: --encoding=UTF8 --locale=C.UTF-8
    volumes: [postgres:/var/lib/postgresql/data]
  redis:
    image: redis:7
    restart: unless-stopped
    # A cache that evicts by itself could drop the marks that keep it exact.
    command: redis-server --save "" --appendonly no --maxmemory 256mb --maxmemory-policy noeviction
  node-1:
    <<: *node
    ports: ["127.0.0.1:8101:8000", "127.0.0.1:6101:6379"]
  node-2:
    <<: *node
    ports: ["127.0.0.1:8102:8000", "127.0.0.1:6102:6379"]

volumes:
  postgres:

# Starts three nodes; see docker/README.md. Clients reach them at 127.0.0.1:8001, :8002 and :8003.
# docker-compose 1.29 and `docker compose` both read this file.

x-node: &node
  image: splitbrain-node:latest
  build:
    context: ..
    dockerfile: docker/Dockerfile
  cap_drop: [ALL]
  read_only: true

services:
  n1:
    <<: *node
    hostname: n1
    command: >-
      --id n1 --data /data --client 0.0.0.0:7001 --peer 0.0.0.0:7002 --members n1,n2,n3 --peers n2=n2:7002,n3=n3:7002
      --clients n1=http://127.0.0.1:8001,n2=http://127.0.0.1:8002,n3=http://127.0.0.1:8003 --cluster compose
    ports: ["127.0.0.1:8001:7001"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    hostname: n2
    command: >-
      --id n2 --data /data --client 0.0.0.0:7001 --peer 0.0.0.0:7002 --members n1,n2,n3 --peers n1=n1:7002,n3=n3:7002
      --clients n1=http://127.0.0.1:8001,n2=http://127.0.0.1:8002,n3=http://127.0.0.1:8003 --cluster compose
    ports: ["127.0.0.1:8002:7001"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    hostname: n3
    command: >-
      --id n3 --data /data --client 0.0.0.0:7001 --peer 0.0.0.0:7002 --members n1,n2,n3 --peers n1=n1:7002,n2=n2:7002
      --clients n1=http://127.0.0.1:8001,n2=http://127.0.0.1:8002,n3=http://127.0.0.1:8003 --cluster compose
    ports: ["127.0.0.1:8003:7001"]
    volumes: ["n3:/data"]

volumes:
  n1:
  n2:
  n3:

# SPDX-License-Identifier: Apache-2.0
# A durable group of one replica, for Docker Compose. This file has never been run. In its folder:
#     dthreading secret ~/locks.secret && sudo chown 1000 ~/locks.secret && docker compose up --detach
# A program's service runs as user 1000, with the same `environment` and `secrets`.
services:
  locks:
    build: ..
    command: ["--advertise=locks:7450", "--data-dir=/var/lib/dthreading/replica"]
    environment:
      DTHREADING_SERVERS: locks:7450
      DTHREADING_SECRET_FILE: /run/secrets/dthreading
    secrets: [dthreading]
    volumes: ["locks:/var/lib/dthreading"]
    restart: unless-stopped
secrets:
  dthreading: {file: "${HOME}/locks.secret"}
volumes:
  locks: {}

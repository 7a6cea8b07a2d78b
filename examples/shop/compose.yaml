# A small shop: each request to /order goes into a queue, from which a worker stores it in the database.
# The file runs unchanged on one host, and on several after `navstar compose init`; see docs/guides/compose.md.
services:
  proxy:
    image: nginx
    command: [nginx, -g, daemon off;]
    configs: [{ source: proxy, target: /etc/nginx/nginx.conf }]
    ports: ["${PORT:-8000}:80"]
    networks: [front]
    depends_on: [web]

  web:
    image: busybox
    command: [httpd, -f, -h, /www]
    stop_signal: SIGKILL
    configs: [{ source: order, target: /www/cgi-bin/order, mode: 0755 }]
    environment: { PROJECT: "${COMPOSE_PROJECT_NAME}" }
    labels: { VIP_0: "/web:80" } # optional: balances the replicas in the kernel
    networks: [front, back]
    depends_on: [queue]

  worker:
    image: postgres:alpine
    command:
      - sh
      - -c
      - |
        until psql -c 'create table if not exists orders (project text)'; do sleep 1; done
        while :; do
          order=$$(printf 'RPOP orders\r\nQUIT\r\n' | nc queue 6379 | tr -d '\r' | grep '^[a-z]')
          if [ -n "$$order" ]; then psql -c "insert into orders values ('$$order')"; else sleep 1; fi
        done
    stop_signal: SIGKILL
    environment: { PGHOST: db, PGUSER: postgres }
    networks: [back]
    depends_on: [db, queue]

  db:
    image: postgres:alpine
    environment: { POSTGRES_HOST_AUTH_METHOD: trust } # only the network `back` reaches it
    volumes: [data:/var/lib/postgresql]
    networks: [back]

  queue:
    image: redis
    networks: [back]

networks:
  front:
  back: { internal: true }

volumes:
  data:

configs:
  proxy:
    content: |
      events {}
      http {
        resolver 127.0.0.11 valid=5s;
        server {
          set $$web web;
          location = /order { proxy_pass http://$$web/cgi-bin/order; }
        }
      }
  order:
    content: |
      #!/bin/sh
      printf 'Content-Type: text/plain\r\n\r\n'
      printf 'LPUSH orders %s\r\nQUIT\r\n' "$$PROJECT" | nc queue 6379 | grep -q '^:' && echo "accepted by $$(hostname)"

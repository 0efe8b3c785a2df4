# Three nodes with Prometheus and Grafana, for a test on one machine: docker compose up
# Load the image first: docker load --input everstep-0.5.0-image.tar
# API: localhost:7233 to 7235, HTTP API: localhost:7243, pages: localhost:8233, Grafana: localhost:3000

x-node: &node
  image: everstep:0.5.0
  pull_policy: never
  restart: on-failure
  # Only this machine and these containers reach the ports.
  environment: { EVERSTEP_INSECURE: "true" }
  healthcheck: { test: [CMD, /usr/bin/everstep, health], interval: 5s, start_period: 30s }

services:
  everstep-1:
    <<: *node
    command: [server, --config, /config]
    configs: [{ source: node-1, target: /config }]
    volumes: [node-1:/var/lib/everstep]
    ports: ["127.0.0.1:7233:7233", "127.0.0.1:7243:7243", "127.0.0.1:8233:8233"]
  everstep-2:
    <<: *node
    command: [server, --config, /config]
    configs: [{ source: node-2, target: /config }]
    volumes: [node-2:/var/lib/everstep]
    ports: ["127.0.0.1:7234:7233"]
  everstep-3:
    <<: *node
    command: [server, --config, /config]
    configs: [{ source: node-3, target: /config }]
    volumes: [node-3:/var/lib/everstep]
    ports: ["127.0.0.1:7235:7233"]
  # Founds the cluster if all volumes are empty, and changes nothing otherwise.
  init:
    image: everstep:0.5.0
    pull_policy: never
    command: [init, --config, /config]
    configs: [{ source: node-1, target: /config }]
  prometheus:
    image: prom/prometheus
    volumes: ["./monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro", "./monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro"]
  grafana:
    image: grafana/grafana-oss
    environment: { GF_AUTH_ANONYMOUS_ENABLED: "true" }
    volumes: ["./monitoring/grafana:/etc/grafana/provisioning:ro"]
    ports: ["127.0.0.1:3000:3000"]

volumes:
  node-1:
  node-2:
  node-3:

configs:
  node-1:
    content: |
      cluster_id = "compose"
      node_id = 1
      data_dir = "/var/lib/everstep"
      peers = [
        { id = 1, address = "everstep-1:7234" },
        { id = 2, address = "everstep-2:7234" },
        { id = 3, address = "everstep-3:7234" },
      ]
      [listen]
      api = "0.0.0.0:7233"
      peer = "0.0.0.0:7234"
      http = "0.0.0.0:7243"
      web = "0.0.0.0:8233"
      metrics = "0.0.0.0:9233"
  node-2:
    content: |
      cluster_id = "compose"
      node_id = 2
      data_dir = "/var/lib/everstep"
      peers = [
        { id = 1, address = "everstep-1:7234" },
        { id = 2, address = "everstep-2:7234" },
        { id = 3, address = "everstep-3:7234" },
      ]
      [listen]
      api = "0.0.0.0:7233"
      peer = "0.0.0.0:7234"
      http = "0.0.0.0:7243"
      web = "0.0.0.0:8233"
      metrics = "0.0.0.0:9233"
  node-3:
    content: |
      cluster_id = "compose"
      node_id = 3
      data_dir = "/var/lib/everstep"
      peers = [
        { id = 1, address = "everstep-1:7234" },
        { id = 2, address = "everstep-2:7234" },
        { id = 3, address = "everstep-3:7234" },
      ]
      [listen]
      api = "0.0.0.0:7233"
      peer = "0.0.0.0:7234"
      http = "0.0.0.0:7243"
      web = "0.0.0.0:8233"
      metrics = "0.0.0.0:9233"

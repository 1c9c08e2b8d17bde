# Three members of Lockstep on one machine, for a trial: `podman compose up` or `docker compose up` in this folder.
# Clients on this machine reach them at 127.0.0.1:2379, 127.0.0.1:22379 and 127.0.0.1:32379.
name: lockstep

x-member: &member
  image: localhost/lockstep:0.8.0
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, lockstepctl, endpoint, health]

x-cluster: &cluster
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: member-1=http://member-1:2380,member-2=http://member-2:2380,member-3=http://member-3:2380
  ETCD_INITIAL_CLUSTER_TOKEN: lockstep-compose

services:
  member-1:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: member-1
      ETCD_ADVERTISE_CLIENT_URLS: http://member-1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://member-1:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["member-1:/var/lib/lockstep"]
  member-2:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: member-2
      ETCD_ADVERTISE_CLIENT_URLS: http://member-2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://member-2:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["member-2:/var/lib/lockstep"]
  member-3:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: member-3
      ETCD_ADVERTISE_CLIENT_URLS: http://member-3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://member-3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["member-3:/var/lib/lockstep"]

volumes:
  member-1:
  member-2:
  member-3:

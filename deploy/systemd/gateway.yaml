# The gateway for ZooKeeper's clients on this machine reads this file. zookeeper.md explains it.
# Start it as the clients' user: systemctl enable --now holdfast-gateway@flink

# Fill in: the RPC addresses of all coordinators, and the cluster key. Add their cluster-id if they set one.
#high-availability.raft.peers: 1@10.0.0.1:6123,2@10.0.0.2:6123,3@10.0.0.3:6123
#security.key-file: /etc/holdfast/keys/join.token
# The key gives the gateway's user full control of the cluster. If this machine does not have it yet:
#     install -D -g holdfast -m 640 join.token /etc/holdfast/keys/join.token

# Choose another port if a coordinator or a ZooKeeper on this machine has this one.
zookeeper.port: 2181

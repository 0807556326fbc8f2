"""The etcd engine for locks. It talks to etcd over gRPC, and stores each lock request as a key with an etcd lease."""

"""The ZooKeeper backend, which implements locks with ephemeral sequential nodes."""

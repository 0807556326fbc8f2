"""An engine's status: leaders, members, owners of partitions, and who holds or waits for each lock."""

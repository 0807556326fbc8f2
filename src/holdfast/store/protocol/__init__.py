"""The client side of the replicated store's protocol: quorum reads and quorum writes. No I/O."""

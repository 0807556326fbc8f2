"""What a protocol needs from outside (`interface`), and how threads, asyncio and trio provide it."""

"""Reports the current state of an engine: the leaders of elections, the members of groups, and who
holds or waits for each lock.
"""

"""Reports the current state of a backend: the leaders of elections, the members of groups, and who
holds or waits for each lock.
"""

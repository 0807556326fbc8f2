"""The SQLite engine, which keeps locks and stored values in a file that the processes of one machine share."""

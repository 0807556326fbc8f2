"""The option ``liveness_dir``: processes of one machine remove the claims of those among them that have died.

Each session notes its claims in a file that it keeps locked (`claim_file.py`). Whoever else gets that lock has the
kernel's proof that the session is over, and sends the leaves that it owed (`watch.py`).
"""

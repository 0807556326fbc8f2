import job
import spool


def test_jobs():
    for arguments in spool.jobs():
        job.run(**arguments)

import multiprocessing
import sys

import job
import spool

if __name__ == "__main__":
    with multiprocessing.get_context(sys.argv[1]).Pool(3) as pool:
        for arguments in spool.jobs():
            pool.apply_async(job.run, kwds=arguments)

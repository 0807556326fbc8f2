import multiprocessing
import sys

import job
import spool


def work():
    for arguments in spool.jobs():
        job.run(**arguments)


if __name__ == "__main__":
    children = [multiprocessing.get_context(sys.argv[1]).Process(target=work) for _ in range(3)]
    for child in children:
        child.start()
    for child in children:
        child.join()

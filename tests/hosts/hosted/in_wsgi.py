from urllib.parse import parse_qsl

import job


def application(environ, start_response):
    job.run(**dict(parse_qsl(environ["QUERY_STRING"])))
    start_response("200 OK", [("Content-Length", "0")])
    return []

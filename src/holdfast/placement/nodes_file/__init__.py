"""Reads hand-written lists of nodes (servers) from files and from the command line.

A file may be JSON, YAML, TOML, a table such as CSV, or plain text with one name per line. The format is detected from
the contents. An ambiguous file is refused. Errors give the line and column of the mistake.
"""

from .described import MAX_NODES as MAX_NODES
from .described import DescribedNodes as DescribedNodes
from .loading import describe as describe
from .loading import load as load
from .text import MAX_BYTES as MAX_BYTES

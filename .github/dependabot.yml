# holdfast uses private names of these libraries, so their extras have upper bounds. For a version beyond a bound, this opens
# a pull request that raises it, and CI runs all tests with it. test_private_names.py says which name has disappeared.
version: 2
updates:
  - package-ecosystem: pip
    directory: /
    schedule:
      interval: weekly
    allow:
      - dependency-name: apscheduler
      - dependency-name: kazoo
      - dependency-name: pymysql
      - dependency-name: redis
      - dependency-name: sqlalchemy

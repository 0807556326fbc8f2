"""The statements on one document that both the pool's connections and those for advisory locks send."""

READ = "SELECT document, version FROM {table} WHERE name = %s"
REPLACE = "UPDATE {table} SET version = %s, document = %s WHERE name = %s AND version = %s"

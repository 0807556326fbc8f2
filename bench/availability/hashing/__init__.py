"""The router and the store beside a bare ring: a `trial` overloads the `nodes` of each of the `contenders`."""

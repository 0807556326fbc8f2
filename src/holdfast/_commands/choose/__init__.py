"""The logic of `holdfast choose`, which recommends an engine or a placement algorithm by answers and measurements.

`locks` ranks the `deployments`, and `rings` the `algorithms`, both by `choice`. The figures are `shipped`, or come from
`measure_locks` and `measure_rings`.
"""

"""Running clients of a release beside those of this build.

`scripts/test long fleet` runs these files. Their names keep them out of `pytest compat`, because they build releases.
"""

"""Running clients of a release beside those of this build.

These tests build releases, so they belong to the release tier.
"""

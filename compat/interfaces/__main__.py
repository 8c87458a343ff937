"""Adds the interfaces of a release to the baselines."""

import argparse
import tempfile
from pathlib import Path

from . import cargo, cli_flags, cli_results, mcp_tools, openapi, python_api, rust_api
from .facts import baseline, save
from .program import PATIENT, Program

parser = argparse.ArgumentParser(prog="python -m interfaces", description=__doc__)
parser.add_argument("checkout", type=Path, help="a checkout of the release")
parser.add_argument("binary", type=Path, help="the redfence binary built from it")
args = parser.parse_args()

with tempfile.TemporaryDirectory() as folder:
    program = Program(args.binary.resolve(), Path(folder))
    save("cli-flags", cli_flags.facts(cli_flags.help_texts(program)))
    save("cli-results", cli_results.observe(program, PATIENT).facts())
    save("openapi", openapi.facts(openapi.document(program)))
    save("mcp", mcp_tools.facts(mcp_tools.observe(program, PATIENT)))
save("python", python_api.facts(args.checkout / "python/src"))
save("features", cargo.features(args.checkout))
save("rust", rust_api.facts(cargo.rustdoc(args.checkout), baseline("rust")))

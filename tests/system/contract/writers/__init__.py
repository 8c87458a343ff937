"""One writer for each interface, which knows that interface's ways in contract.toml."""

from .cli import CliWriter
from .http import HttpWriter
from .mcp import McpWriter
from .python import AsyncWriter, BlockingWriter
from .rust import RustWriter

WRITERS = {
    "rust": RustWriter,
    "http": HttpWriter,
    "python": BlockingWriter,
    "python-async": AsyncWriter,
    "mcp": McpWriter,
    "cli": CliWriter,
}

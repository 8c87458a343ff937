"""A changed comment makes no long check due, and text that only looks like a comment does."""

import runpy

import pytest
from harness.programs import CHECKOUT

significant = runpy.run_path(CHECKOUT / "scripts/fingerprint.py")["significant"]


def differ(path, template, insertion):
    path.write_text(template.replace("%", ""))
    before = significant(path)
    path.write_text(template.replace("%", insertion))
    return significant(path) != before


@pytest.mark.parametrize(
    ("name", "template", "insertion"),
    [
        ("a.rs", "%fn f() {}\n", "//! A header.\n\n"),
        ("a.rs", "#[derive(Debug)]\nstruct S {\n%    a: u8,\n}\n", "    /// A field.\n"),
        ("a.rs", "const Q: char = '\"';%\n", " // A quote."),
        ("a.rs", "/* a /* nested */ % */ fn f() {}\n", "word"),
        ("a.py", "def f():\n%    return 1\n", '    """One."""\n    # Why.\n'),
        ("a.toml", "[a]\n%b = 1\n", "# Why.\n"),
        ("a.rules", "(a\n%  b)\n", '; A "comment.\n'),
        ("a.md", "%\n```sh\ntrue\n```\n", "Prose.\n"),
        ("a", "#!/usr/bin/env bash\n%true\n", "# Why.\n"),
    ],
)
def test_a_comment_does_not_count(tmp_path, name, template, insertion):
    assert not differ(tmp_path / name, template, insertion)


@pytest.mark.parametrize(
    ("name", "template", "insertion"),
    [
        ("a.rs", "%fn f() {}\n", "// "),
        ("a.rs", 'const U: &str = "redis://%";\n', "host"),
        ("a.rs", 'const U: &str = r#""\n// %\n"#;\n', "word"),
        ("a.rs", 'const U: &str = "a\n%b";\n', "\n"),
        ("a.rs", "#[derive(Parser)]\nstruct S {\n    /// Help %\n    a: u8,\n}\n", "word"),
        ("a.rs", "/// Summary %\n#[utoipa::path(get)]\nfn f() {}\n", "word"),
        ("a.py", "if a:\n    b()\n%c()\n", "    "),
        ("a.py", 'a = """\n# %\n"""\n', "word"),
        ("a.py", '@tool\ndef f():\n    """For the model %"""\n', "word"),
        ("a.lua", "-- %\n", "word"),
        ("a.rules", '(a "; b" %)\n', "c"),
        ("a.md", "```sh\ntrue %\n```\n", "word"),
        ("a", '#!/usr/bin/env bash\necho "${#a[@]}" %\n', "word"),
    ],
)
def test_code_and_what_programs_read_count(tmp_path, name, template, insertion):
    assert differ(tmp_path / name, template, insertion)

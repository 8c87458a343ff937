"""Small crates for the controls of the Rust checks."""

MANIFEST = '[workspace]\n[package]\nname = "redfence"\nversion = "0.1.0"\nedition = "2024"\n[features]\n'


def crate(folder, source="", features=""):
    (folder / "src").mkdir(parents=True)
    (folder / "src/lib.rs").write_text(f"#![allow(unused)]\n{source}")
    (folder / "Cargo.toml").write_text(MANIFEST + features)
    return folder
